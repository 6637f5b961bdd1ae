package sim

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// Requests are conserved, the idle fraction is valid, and results are deterministic.
func TestMarketActivity(t *testing.T) {
	x, err := workload.Market("", workload.MarketOptions{Models: 12, Length: 4 * time.Hour, Seed: 1})
	if err != nil {
		t.Fatal(err)
	}
	want := 0
	for _, k := range x.Tasks {
		want += len(k.Requests)
	}
	for _, c := range []struct {
		mode  work.PoolMode
		shape string
	}{{work.Static, "2x8xH100-80GB"}, {work.Dynamic, "4xH100-80GB"}} {
		s := Setup{Trace: x, Hosts: hosts(t, c.shape)}
		o, again := run(t, s, c.mode), run(t, s, c.mode)
		if o.PolicyResult != again.PolicyResult {
			t.Errorf("%s: the same seed gave different results", c.mode)
		}
		// Every request of the trace arrives, but some may never start.
		if o.Requests != want || o.RequestsStarted > want || o.Finished != len(x.Tasks) || o.IdleOfAllocated < 0 || o.IdleOfAllocated > 1 {
			t.Errorf("%s: %d requests in the trace, got %+v", c.mode, want, o.PolicyResult)
		}
		if parked := o.Moves > 0; parked != (c.mode == work.Dynamic) {
			t.Errorf("%s: %d moves", c.mode, o.Moves)
		}
	}
}

// A service that lives for 100 s loads for 10 s and serves one request.
func TestSingleRequest(t *testing.T) {
	x := task(0, 100, 1, 0)
	x.Class = workload.Inference
	x.LoadTime = 10 * time.Second
	x.UsedMiB = 1
	x.Requests = []workload.Request{{At: 5 * time.Second, Duration: 20 * time.Second}}
	o := run(t, setup(t, "1xH100-80GB", x), work.Static)
	near(t, "wait", o.RequestWaitMean, 5)
	near(t, "slowdown", o.RequestSlowdownP95, 1.25)
	near(t, "idle", o.IdleOfAllocated, 0.8)
	near(t, "within", o.StartedWithin10s, 1)
}

// A request of 2,000 s is preempted at 1,000 s. After 100 s for the preemptor, it runs again in full.
func TestRequestRestartsAfterPreemption(t *testing.T) {
	service := task(0, 5000, 1, 0)
	service.Requests = []workload.Request{{Duration: 2000 * time.Second}}
	preemptor := task(1000, 100, 1, 0)
	preemptor.Tenant = "b"
	s := setup(t, "1xH100-80GB", service, preemptor)
	s.Guarantees = map[string]int{"b": 1}
	o := run(t, s, work.Static)
	if o.Preemptions != 1 {
		t.Fatalf("%d preemptions, want 1", o.Preemptions)
	}
	near(t, "slowdown", o.RequestSlowdownP95, 3100./2000)
}
