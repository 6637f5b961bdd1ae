package modeladvice

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestNeighbourThatMustRestartIsNamed(t *testing.T) {
	all := []*resolve.Model{resolvetest.Resolve(t, resolvetest.VLLM(t, "a", modelfiletest.Tiny()))}
	for heldMiB, want := range map[int64]bool{20: false, 21: true} {
		ledgers := []apitype.ModelGPU{{CapacityMiB: 24, Engines: []apitype.ModelEngine{{Model: "a", AwakeMiB: heldMiB}}}}
		text := describeRestarts(&apitype.ModelFit{AwakeMiB: 4, Beside: []string{"a"}}, all, ledgers)
		unittest.Equal(t, text, strings.Contains(text, "a must restart"), want)
	}
}
