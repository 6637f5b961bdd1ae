package intake

import (
	"net/http"
	"testing"

	batchv1 "k8s.io/api/batch/v1"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOlderJobsRerunToo(t *testing.T) {
	const countsDeletions = `"podReplacementPolicy": "TerminatingOrFailed"`
	for _, c := range []struct {
		name, spec string
		webhooks   any
		writes     string
	}{
		{"not admitted", countsDeletions, "{}", "PATCH pods/a, PATCH jobs/owner"},
		{"admitted", `"podReplacementPolicy": "Failed"`, "{}", "PATCH pods/a"},
		{"released cluster", countsDeletions, http.StatusNotFound, "PATCH pods/a"},
		{"opted out", `"podFailurePolicy": {"rules": [{"action": "FailJob"}]}`, "{}", ""},
	} {
		scenario(t, c.name, owner{"batch/v1", "Job", `"spec": {` + c.spec + `}`}, func(f *fixture) {
			f.api.Reply("GET zz-gpupool", c.webhooks)
			p := f.pod("a").Adopted(0).RunningOn("n")
			p.Pod.Finalizers = []string{batchv1.JobTrackingFinalizer}
			f.observe(p)
			f.syncReruns(f.t.Context())
			f.syncReruns(f.t.Context())
			unittest.Equal(f.t, "writes", f.api.TakeWrites(), c.writes)
		})
	}
}

func TestJobsAreRestoredOnceWhenTheirNamespaceLeaves(t *testing.T) {
	scenario(t, "the label is removed", job(1), func(f *fixture) {
		f.api.Reply("GET jobs", `{"items": [{"metadata": {"namespace": "team", "name": "owner"}}]}`)
		f.api.Reply("GET namespaces", `{"items": [{"metadata": {"name": "team"}}]}`)
		f.syncNamespaces(f.t.Context())
		f.api.Reply("GET namespaces", "{}")
		f.syncNamespaces(f.t.Context())
		f.syncNamespaces(f.t.Context())
		unittest.Equal(f.t, "writes", f.api.TakeWrites(), "PATCH jobs/owner")
	})
}
