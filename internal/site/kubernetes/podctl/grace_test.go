package podctl

import (
	"cmp"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOnlyAPreemptionShortensALongGracePeriod(t *testing.T) {
	const budgetOfOne = `{"items": [{"metadata": {"namespace": "team"}, "spec": {"selector": {}}, "status": {"disruptionsAllowed": 1}}]}`
	for name, c := range map[string]struct {
		seconds      int64
		why          work.Code
		final        bool
		replacement  string
		hasOwnPolicy bool
		budgets      any
		refusal      any
		evictions    int
	}{
		"preempted":                  {evictions: 2},
		"idle":                       {why: work.Idle, evictions: 2},
		"a period of centuries":      {seconds: 1 << 40, evictions: 2},
		"the eviction fails":         {refusal: http.StatusInternalServerError, evictions: 2},
		"within the limit":           {seconds: 600},
		"cancelled":                  {why: work.Cancelled},
		"drained":                    {why: work.Drained},
		"at its idle limit":          {why: work.Idle, final: true},
		"its Job counts deletions":   {replacement: "TerminatingOrFailed"},
		"its Job has its own policy": {hasOwnPolicy: true},
		"a budget spares one pod":    {budgets: budgetOfOne},
	} {
		t.Run(name, func(t *testing.T) {
			api := kubetest.NewStub(t)
			api.Reply("GET jobs/owner", kubetest.Owner("batch/v1", "Job",
				`"spec": {"completions": 2, "parallelism": 2, "podReplacementPolicy": "`+cmp.Or(c.replacement, "Failed")+`"}`))
			api.Reply("GET poddisruptionbudgets", c.budgets)
			api.Reply("POST pods/a/eviction", c.refusal)
			eviction := Eviction{Task: 1, MaxGrace: 10 * time.Minute, Reason: work.Reason{Code: cmp.Or(c.why, work.Preempted)}, NoRestart: c.final}
			for _, name := range []string{"a", "b"} {
				eviction.Gang = append(eviction.Gang, kubetest.MakePod(name).OfJob().RunningOn("n").With(func(p *corev1.Pod) {
					p.Spec.TerminationGracePeriodSeconds = new(cmp.Or(c.seconds, 3600))
					if !c.hasOwnPolicy {
						p.Labels[podinfo.LabelRerun] = "true"
					}
				}).Pod)
			}
			e := NewEvictor(api.Client, workload.NewOwners(api.GetJSON), slog.New(slog.DiscardHandler))
			for _, p := range eviction.Gang {
				kubetest.Must(t, e.Preempt(t.Context(), p, eviction))
			}
			before, after, isSuspended := strings.Cut(api.TakeWrites(), "PATCH jobs/owner")
			unittest.Equal(t, "suspended", isSuspended, true)
			unittest.Equal(t, "evictions before the suspension", strings.Count(before, "eviction"), c.evictions)
			unittest.Equal(t, "evictions after it", strings.Count(after, "eviction"), 0)
			if wantsUntracked := c.evictions > 0 && c.refusal == nil; strings.Contains(before, "PATCH pods/a") != wantsUntracked {
				t.Errorf("only an evicted pod must lose its Job's finalizer, but the writes are: %s", before)
			}
			if c.evictions > 0 {
				unittest.Contains(t, "the patch", api.Body("PATCH pods/b"), `"$deleteFromPrimitiveList/finalizers":["batch.kubernetes.io/job-tracking"]`)
				unittest.Contains(t, "the eviction", api.Body("POST pods/b/eviction"), `"gracePeriodSeconds":600,`)
			}
		})
	}
}
