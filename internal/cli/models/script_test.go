package models

import (
	"os"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
)

func TestScriptRunsWhereItWasTraced(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	if err := os.WriteFile("serve.sh", []byte("vllm serve $PWD/model"), 0o600); err != nil {
		t.Fatal(err)
	}
	var s apitype.ModelSpec
	if err := addArguments(&s, []string{"m", "sh", "serve.sh"}); err != nil || s.Dir != dir || engine.Detect(s.Command) != "vllm" {
		t.Errorf("got %q in %q, %v", s.Command, s.Dir, err)
	}
}
