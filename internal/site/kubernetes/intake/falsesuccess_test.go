package intake

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestWarnsOnceOfAFalseSuccess(t *testing.T) {
	const (
		succeeded = `{"status": {"phase": "Succeeded"}}`
		deleted   = `{"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["batch.kubernetes.io/job-tracking"]}, "status": {"phase": "Succeeded"}}`
	)
	for _, c := range []struct{ name, metadata, status, pods, writes string }{
		{"counted and gone", `"name": "owner"`, `"succeeded": 2`, succeeded, "POST events"},
		{"being counted", `"name": "owner"`, `"uncountedTerminatedPods": {"succeeded": ["a"]}`, "", "POST events"},
		{"not counted yet", `"name": "owner"`, "", deleted, "POST events"},
		{"in a JobSet", `"name": "owner-0", "labels": {"` + labelJobSet + `": "owner"}`, `"succeeded": 1`, "", "POST events"},
		{"runs again", `"name": "owner"`, `"succeeded": 1`, succeeded, ""},
		{"another Job", `"name": "other"`, `"succeeded": 1`, "", ""},
	} {
		scenario(t, c.name, job(1), func(f *fixture) {
			f.api.Reply("GET jobs", `{"items": [{"metadata": {"namespace": "team", `+c.metadata+`}, "status": {`+c.status+`}}]}`)
			f.api.Reply("GET pods", `{"items": [`+c.pods+`]}`)
			f.jobs.edit("owner").uncheckedPath = "/apis/batch/v1/namespaces/team/jobs/owner"
			f.warnOfFalseSuccesses(f.t.Context())
			f.warnOfFalseSuccesses(f.t.Context())
			unittest.Equal(f.t, "writes", f.api.TakeWrites(), c.writes)
		})
	}
}
