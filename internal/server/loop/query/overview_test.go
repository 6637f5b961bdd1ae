package query

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestOverviewFoldsAndRedacts(t *testing.T) {
	f := newFixture(t, newHost("a", 2))
	sweep := f.submit("1", work.Spec{Name: "secret", MaxRuntime: time.Hour, Array: &work.Array{Last: 9}})
	f.exit(sweep, work.Exit{Code: 1})
	f.submit("1", work.Spec{Tenant: "bob"})

	all := f.Overview(admin, OverviewFilter{Limit: 9})
	f.expect(`2,8,1,1`, all.Running.Rows[0].Count, all.Queued.Tasks, all.Ended.Tasks, all.Ended.Rows[0].Progress.Failed)
	f.expect(`"bob",2,7`, all.Queued.Rows[0].Task.Tenant, all.Queued.Rows[1].Task.Position, all.Queued.Rows[1].Count)
	unfolded := f.Overview(ann, OverviewFilter{Array: sweep, Search: "SECR ann", Limit: 3}).Queued
	f.expect(`3,4`, len(unfolded.Rows), unfolded.More)

	neighbour := Scope{Tenant: "bob", LocalUser: true, WholeQueue: true}
	seen := f.Overview(neighbour, OverviewFilter{Limit: 9})
	f.expect(`8,0,"","",null`, seen.Queued.Tasks, seen.Ended.Tasks, seen.Running.Rows[0].Task.Name, seen.Queued.Rows[1].Task.Name, seen.Queued.Rows[1].Progress)
	f.expect(`0,1`, f.Overview(neighbour, OverviewFilter{Search: "secret"}).Queued.Tasks, f.Overview(localBob, OverviewFilter{}).Queued.Tasks)
	f.expect(`true,null`, must(f.GPU(neighbour, "0")).Holders[0].RunsUntil != nil, must(f.GPU(localBob, "0")).Holders[0].RunsUntil)
}

// The outlook must be what a task is told once it has really been submitted.
func TestNextGPUAgreesWithSubmitting(t *testing.T) {
	for i, estimate := range []time.Duration{6 * time.Minute, 6 * time.Minute, time.Hour, time.Hour} {
		tenant := []string{"ann", "bob"}[i%2]
		f := newFixture(t, newHost("a", 2))
		f.expect(`2,null`, f.NextGPU("p", "").Available, f.NextGPU("p", tenant).Start)
		f.submit("1", work.Spec{Estimate: estimate, Array: &work.Array{Last: 9}})
		f.now = f.now.Add(5 * time.Minute)
		f.apply(engine.SetTenant{Tenant: work.Tenant{Name: tenant}}) // The clock moves only with an event.
		next := f.NextGPU("p", tenant)
		told := must(f.Explain(admin, f.submit("1", work.Spec{Tenant: tenant})))
		if next.Start == nil || !next.Start.Equal(*told.Task.ExpectedStart) || next.Ahead != told.Ahead {
			t.Errorf("%s expects %v behind %d tasks, but is told %v behind %d", tenant, next.Start, next.Ahead, told.Task.ExpectedStart, told.Ahead)
		}
		f.apply(engine.SetTenant{Tenant: work.Tenant{Name: "ann", LimitGPUs: 2}})
		f.expect(`true`, f.NextGPU("p", "ann").Blocked != nil)
	}
}
