package podctl

import (
	"log/slog"
	"net/http"
	"testing"

	batchv1 "k8s.io/api/batch/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestPreemptionUnderAUsersPolicy(t *testing.T) {
	const (
		sweep, split = `"parallelism": 2, "completions": 9`, `"parallelism": 2, "completions": 2`
		count        = `{"action": "Count", "onExitCodes": {"operator": "In", "values": [143]}}`
		failAt42     = `{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}}`
		failAlways   = `{"action": "FailJob", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}`
		evicted      = "PATCH pods/p, POST pods/p/eviction"
	)
	for name, c := range map[string]struct {
		shape, rule       string
		refusal           any
		writes, lastPatch string
	}{
		"no rule can fail the Job":     {sweep, count, nil, evicted + ", PATCH pods/p", `"op":"remove"`},
		"a rule may":                   {sweep, failAt42, nil, evicted, "FailJob"},
		"a budget refuses":             {sweep, failAt42, http.StatusForbidden, evicted + ", PATCH pods/p", `"gpupool.dev/rerun":null`},
		"its pods were queued singly":  {split, failAt42, nil, evicted, "FailJob"},
		"and an eviction would end it": {split, failAlways, nil, "PATCH jobs/owner", ""},
	} {
		t.Run(name, func(t *testing.T) {
			api := kubetest.NewStub(t)
			api.Reply("GET jobs/owner", kubetest.Owner("batch/v1", "Job",
				`"spec": {`+c.shape+`, "podReplacementPolicy": "Failed", "podFailurePolicy": {"rules": [`+c.rule+`]}}`))
			api.Reply("POST pods/p/eviction", c.refusal)
			p := kubetest.MakePod("p").OfJob().RunningOn("n").Pod
			p.Finalizers = []string{batchv1.JobTrackingFinalizer}
			e := NewEvictor(api.Client, workload.NewOwners(api.GetJSON), slog.New(slog.DiscardHandler))
			err := e.Preempt(t.Context(), p, Eviction{Task: 1, SoleMember: true, Reason: work.Reason{Code: work.Preempted}})
			unittest.Equal(t, "refused", err != nil, c.refusal != nil)
			unittest.Equal(t, "writes", api.TakeWrites(), c.writes)
			unittest.Contains(t, "the last patch", api.Body("PATCH pods/p"), c.lastPatch)
		})
	}
}
