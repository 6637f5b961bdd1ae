package accounting

import (
	"math/rand/v2"
	"regexp"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// mixedHost has H100s, and then two T4s.
func mixedHost() gpu.HostInfo {
	h := host("h0", "0", "1", "2", "3")
	h.GPUs[2].Model, h.GPUs[3].Model = "T4", "T4"
	return h
}

// heldByKind returns the GPU time of each "TENANT KIND", and fails unless the kinds add up to their tenant's.
func (d *fixture) heldByKind() map[string]int64 {
	d.t.Helper()
	held := map[string]int64{}
	for _, p := range d.b.Days(0, 1<<30) {
		for _, tenant := range p.Tenants {
			var total, ofKinds Day
			for _, day := range tenant.Days {
				total.Add(day)
			}
			for kind, days := range tenant.Kinds { // map order is irrelevant: sums
				for _, day := range days {
					ofKinds.Add(day)
					held[tenant.Tenant+" "+kind] += day.Allocated.Sum()
				}
			}
			if total.Allocated != ofKinds.Allocated || total.StaticBaseline != ofKinds.StaticBaseline {
				d.t.Fatalf("tenant %s has %+v, and its kinds %+v", tenant.Tenant, total, ofKinds)
			}
		}
	}
	return held
}

// TestHoursByKindAddUp draws histories with parks, fractions and restarts. It also adds up what the engine's leases hold.
func TestHoursByKindAddUp(t *testing.T) {
	parks := 0
	for seed := range uint64(40) {
		r, d := rand.New(rand.NewPCG(seed, 7)), newFixture(t).hosts(mixedHost())
		d.now = noon.Add(11 * time.Hour)
		want := map[string]int64{}
		for range 80 {
			wait := time.Duration(r.IntN(200)) * time.Second
			for _, l := range d.e.Leases() {
				for _, part := range l.Parts {
					task := d.e.Task(l.Task)
					want[task.Tenant()+" "+task.Kind] += int64(part.Milli()+1000*len(l.Claim.EmptyGPUs)) * wait.Milliseconds()
				}
				parks += map[bool]int{true: 1}[d.e.Task(l.Task).IsParked()]
			}
			d.after(wait).actOnMixedHost(r)
		}
		got := d.heldByKind()
		for key := range got { // map order is irrelevant: a set
			want[key] += 0
		}
		for key := range want { // map order is irrelevant: a set
			got[key] += 0
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("seed %d (-want +got):\n%s", seed, diff)
		}
	}
	if parks == 0 {
		t.Error("no task was parked")
	}
}

func (d *fixture) actOnMixedHost(r *rand.Rand) {
	d.do(engine.Tick{})
	var task *engine.Task
	if leases := d.e.Leases(); len(leases) > 0 {
		task = d.e.Task(leases[r.IntN(len(leases))].Task)
	}
	switch n := r.IntN(9); {
	case n < 3 || task == nil:
		all := []work.Request{{GPUs: 1}, {GPUs: 2}, {Milli: 300}, {Profile: "3g.40gb"}, {GPUs: 1, Members: 2}, {Milli: 250, Models: []string{"T4"}}}
		d.submit([]string{"a", "b"}[r.IntN(2)], all[r.IntN(len(all))])
	case n == 3:
		d.restart()
	case n == 4 && task.IsRunning():
		d.do(engine.Requeue{Task: task.ID, By: "ann"})
	case n < 7 && task.IsParked():
		d.do(engine.Wake{Task: task.ID, By: "ann"})
	case n < 7 && task.IsRunning() && task.Spec.Request.Members == 0 && task.Spec.Request.GPUs > 0:
		d.do(engine.Park{Task: task.ID, By: "ann"})
	default:
		d.do(engine.Cancel{Task: task.ID, By: "ann"})
	}
}

func TestEarlierHoursHaveNoKind(t *testing.T) {
	const hour = int64(time.Hour / time.Microsecond)
	d := newFixture(t).hosts(mixedHost())
	onT4 := work.Request{GPUs: 1, Models: []string{"T4"}}
	first := d.submit("a", onT4)
	d.after(time.Hour).do(engine.Cancel{Task: first})
	second := d.submit("a", onT4)
	snapshot, err := d.snapshot()
	if err != nil {
		t.Fatal(err)
	}
	d.restore(regexp.MustCompile(`"kinds":\{`).ReplaceAll(snapshot, []byte(`"not in format 13":{`)))
	d.after(2 * time.Hour).do(engine.Cancel{Task: second})
	d.do(engine.RemoveTenant{Name: "a"})
	d.do(engine.SetTenant{Tenant: work.Tenant{Name: "a"}})
	d.restart()
	if diff := cmp.Diff(map[string]int64{"a (removed) unknown": hour, "a (removed) T4": 2 * hour}, d.heldByKind()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
