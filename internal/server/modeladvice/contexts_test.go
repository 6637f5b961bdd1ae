package modeladvice

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestDeclaredModelIsToldItsKey(t *testing.T) {
	in := resolvetest.VLLM(t, "a", modelfiletest.Qwen14B())
	in.Definition.FromConfig = true
	a, rm := &Adviser{Server: in.Server, History: modelhistory.New(nil, nil)}, *resolvetest.Resolve(t, in)
	command, edit := a.howToShorten(&rm, 8192)
	unittest.Equal(t, "command", command, "")
	unittest.Contains(t, "edit", edit, `"--max-model-len", "8192" in its key "command"`)

	rm.Stored.Command = []string{"sh", "-c", "vllm serve /m"}
	_, edit = a.howToShorten(&rm, 8192)
	unittest.Contains(t, "behind a script", edit, "--max-model-len 8192 in the script")
}
