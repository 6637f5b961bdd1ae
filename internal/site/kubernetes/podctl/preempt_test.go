package podctl

import (
	"log/slog"
	"net/http"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestPreemptFallsBackToEviction(t *testing.T) {
	for status, want := range map[int]string{
		http.StatusForbidden:          "PATCH jobs/owner, POST pods/p/eviction, POST events, POST events",
		http.StatusServiceUnavailable: "PATCH jobs/owner",
	} {
		api := kubetest.NewStub(t)
		api.Reply("GET jobs/owner", kubetest.Owner("batch/v1", "Job", `"spec": {"completions": 1}`))
		api.Reply("PATCH jobs/owner", status)
		e := NewEvictor(api.Client, workload.NewOwners(api.GetJSON), slog.New(slog.DiscardHandler))
		err := e.Preempt(t.Context(), kubetest.MakePod("p").OfJob().Pod, Eviction{Task: 1, NoRestart: true, Reason: work.Reason{Msg: "time limit"}})
		evicted := status == http.StatusForbidden
		unittest.Equal(t, "writes", api.TakeWrites(), want)
		unittest.Equal(t, "succeeded", err == nil, evicted)
		unittest.Equal(t, "its next task is held", e.TakeStopped("owner"), evicted)
	}
}
