package local

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestClientExample builds the Go client's example as a module of its own, which cannot import
// internal packages, and runs it against a real server.
func TestClientExample(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	hosttest.RequirePrograms(t, "go")
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	example, err := os.ReadFile(filepath.Join(root, "client", "example_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	module := t.TempDir()
	for name, text := range map[string]string{
		"main.go": strings.NewReplacer("package client_test", "package main", "func Example()", "func main()").Replace(string(example)),
		"go.mod":  "module example.com/outside\n\ngo 1.27.0\n",
		"go.work": fmt.Sprintf("go 1.27.0\n\nuse .\nuse %q\n", root),
	} {
		if err := os.WriteFile(filepath.Join(module, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s := harness.Serve(t, "2xH100-80GB")
	server := s.WaitURL(t.Context())

	run := exec.CommandContext(t.Context(), "go", "run", ".")
	run.Dir = module
	run.Env = append(os.Environ(), "GOWORK="+filepath.Join(module, "go.work"), "GPUPOOL_SERVER="+server, "GPUPOOL_TOKEN="+s.Token())
	if got, want := harness.Run(run).OK(t), "hello\nno host has 64 GPUs\n"; got != want {
		t.Errorf("the example printed %q, want %q", got, want)
	}
}
