package models

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestNewCheckpointKeepsTheOptions(t *testing.T) {
	spec := &apitype.ModelSpec{Command: []string{"/venv/vllm", "serve", modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()), "--seed", "1"}}
	same, _ := modelfile.Read(modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()), "", nil)
	other, _ := modelfile.Read(modelfiletest.Write(t, t.TempDir(), modelfiletest.Qwen7B()), "", nil)
	unittest.Equal(t, "a checkpoint", withWeights(spec, same), []string{"/venv/vllm", "serve", same.Path, "--seed", "1"})
	unittest.Equal(t, "another model", withWeights(spec, other), nil)
}

func TestNameAloneIsNoSource(t *testing.T) {
	for line, want := range map[string]string{"org/chat": "", "org/chat org/new": "org/new", "org/chat python3 x.py": ""} {
		from, _ := newSource(strings.Fields(line), -1)
		unittest.Equal(t, line, from.ID, want)
	}
}

func TestAnotherUserGetsNoPathsOfTheFirst(t *testing.T) {
	flags, given, _ := parseModelLine(t, "m --user second")
	before := apitype.Model{RunsAs: "first", Spec: &apitype.ModelSpec{Env: []string{"PATH=/home/first/bin", "NCCL_DEBUG=INFO", "DATA=/data"}}}
	update, _ := modelUpdate(flags, before, given, nil)
	after, _ := update.Apply(*before.Spec)
	unittest.Equal(t, "environment", after.Env, []string{"NCCL_DEBUG=INFO", "DATA=/data"})
}
