package models

import (
	"errors"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestNewCheckpointKeepsTheOptions(t *testing.T) {
	spec := &apitype.ModelSpec{Command: []string{"/venv/vllm", "serve", modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()), "--seed", "1"}}
	same, _ := modelfile.Read(modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()), "", nil)
	other, _ := modelfile.Read(modelfiletest.Write(t, t.TempDir(), modelfiletest.Qwen7B()), "", nil)
	next := &apitype.ModelSpec{Command: []string{"--seed", "2"}}
	withWeights(next, spec, same)
	unittest.Equal(t, "a checkpoint", next.Command, []string{"/venv/vllm", "serve", same.Path, "--seed", "2"})
	unittest.Equal(t, "another model", withWeights(next, spec, other), false)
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

func TestReplacedCommandCanBePasted(t *testing.T) {
	var out strings.Builder
	a := &app{Env: &cmdenv.Env{Err: &out}}
	before := apitype.Model{Spec: &apitype.ModelSpec{Command: []string{"vllm", "serve", "/my models/a", "--port", "$PORT"}}}
	given := apitype.ModelSpec{Command: []string{"/b"}}
	api, err := client.New(client.SocketPrefix+t.TempDir()+"/absent", "", client.WithRetry(0))
	if err != nil {
		t.Fatal(err)
	}
	// The line is printed before the first request.
	err = a.setSource(t.Context(), api, *before.Spec, &apitype.ModelUpdate{Spec: given}, source{path: "/b"})
	unittest.Equal(t, "unreachable", cmdenv.IsUnreachable(err), true)
	unittest.Equal(t, "output", out.String(), "replaces: vllm serve '/my models/a' --port '$PORT'\n")
}

func TestUnsetTakesEngineFlags(t *testing.T) {
	const command = "llama-server -m /m.gguf -c 1024 --parallel 2 --jinja"
	for unset, want := range map[string]string{
		"ctx-size":   "llama-server -m /m.gguf --parallel 2 --jinja",
		"--parallel": "llama-server -m /m.gguf -c 1024 --jinja",
		"parallel":   command, // It is a flag of models set.
		"jinja,c":    "llama-server -m /m.gguf --parallel 2",
	} {
		flags, given, _ := parseModelLine(t, "m")
		before := apitype.Model{Definition: &apitype.ModelSpec{Engine: "llama.cpp", Command: strings.Fields(command)}}
		edited, rest := withoutEngineFlags(flags, before, strings.Split(unset, ","))
		update, err := modelUpdate(flags, edited, given, rest)
		unittest.Equal(t, unset, errors.Join(err, (&app{}).editCommand(t.Context(), nil, edited, &update, source{})), nil)
		after, _ := update.Apply(*before.Definition)
		unittest.Equal(t, unset, strings.Join(after.Command, " "), want)
	}
}

func TestReplacedAliasesAreNamed(t *testing.T) {
	with := func(aliases ...string) *apitype.ModelSpec { return &apitype.ModelSpec{Name: "chat", Aliases: aliases} }
	unittest.Contains(t, "a second alias", lostAliasesNote(with("a"), with("b")), "no longer answers to a, because --alias replaces the list; to keep all: --alias a,b")
	unittest.Equal(t, "both", lostAliasesNote(with("a"), with("b", "a")), "")
	unittest.Equal(t, "--unset alias", lostAliasesNote(with("a"), with()), "")
	unittest.Equal(t, "a new model", lostAliasesNote(nil, with("b")), "")
}

func TestSplitFlag(t *testing.T) {
	split, err := parseSplit([]string{"new=5", "a=b=10%"})
	unittest.Contains(t, "parseSplit", err, "")
	unittest.Equal(t, "split", split, map[string]int{"new": 5, "a=b": 10})
	for _, entries := range []string{"new", "5", "=5", "new=", "new=0.5", "new=5,new=6"} {
		_, err := parseSplit(strings.Split(entries, ","))
		unittest.Contains(t, entries, err, "expected MODEL=PERCENT")
	}
}

func TestSelectorTakesNoEngineFlagsOrWeights(t *testing.T) {
	before := apitype.Model{Definition: &apitype.ModelSpec{Name: "chat", Targets: []string{"big"}}}
	flags := &apitype.ModelUpdate{Spec: apitype.ModelSpec{Command: []string{"--seed", "1"}}}
	unittest.Contains(t, "flags", (&app{}).editCommand(t.Context(), nil, before, flags, source{}), "change one of its targets (big)")
	unittest.Contains(t, "weights", (&app{}).editCommand(t.Context(), nil, before, &apitype.ModelUpdate{}, source{path: "/b"}), "is a selector")
}
