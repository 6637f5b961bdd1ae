package bench

import (
	"math"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

// replay runs tasks on instant hardware, so that the numbers can be worked out by hand.
func replay(t *testing.T, shape string, s sim.Setup, tasks ...workload.Task) *sim.Outcome {
	t.Helper()
	var err error
	if s.Hosts, err = sim.ParseHosts(shape); err != nil {
		t.Fatal(err)
	}
	s.Trace = &workload.Trace{Name: "test", Tasks: tasks}
	s.Times = fake.Times{SetMIG: -1}
	o, err := sim.Run(t.Context(), s, work.Dynamic)
	if err != nil {
		t.Fatal(err)
	}
	return o
}

func near(t *testing.T, what string, got, want float64) {
	t.Helper()
	if math.Abs(got-want) > 1e-6*max(1, math.Abs(want)) {
		t.Errorf("%s is %g, want %g", what, got, want)
	}
}

// TestRules checks each queue order and backfill rule on one small example.
func TestRules(t *testing.T) {
	// Two GPUs are busy for 100 s and 5 s. A two-GPU task is queued, then one-GPU tasks of 10 s and 5 s.
	pair := []workload.Task{queueTask(0, 100, 1, 0), queueTask(0, 5, 1, 0), queueTask(1, 20, 2, 0), queueTask(2, 10, 1, 0), queueTask(2, 5, 1, 0)}
	for _, x := range []struct {
		name  string
		rules engine.Rules
		exact bool
		waits float64 // of all tasks
	}{
		{"strict FIFO: 1-GPU tasks wait behind the 2-GPU task", engine.Rules{SortKey: byArrival, Backfill: engine.BackfillNone}, false, 99 + 118 + 118},
		{"backfill: 1-GPU tasks finish before the reservation", engine.Rules{SortKey: byArrival}, true, 99 + 3 + 13},
		{"by length: the shorter 1-GPU task starts first", engine.Rules{SortKey: byShortestRunTime, Backfill: engine.BackfillAny}, true, 99 + 8 + 3},
		{"by share: any task that fits", engine.Rules{SortKey: byArrival, HeadStart: fairShareHeadStart, Backfill: engine.BackfillAny}, false, 99 + 3 + 13},
	} {
		o := replay(t, "2xH100-80GB", sim.Setup{Rules: x.rules, ExactEstimates: x.exact}, pair...)
		if o.Finished != 5 {
			t.Errorf("%s: %d of 5 finished", x.name, o.Finished)
		}
		near(t, x.name+": mean wait", o.WaitMean, x.waits/5)
	}
}

// A preempted task accumulates more wait, and resumes from its checkpoint.
func TestPreempted(t *testing.T) {
	las := sim.Setup{Rules: engine.Rules{SortKey: byAttained, ShouldPreempt: lasPreempts, Backfill: engine.BackfillAny}, CheckpointInterval: time.Second}
	o := replay(t, "1xH100-80GB", las, queueTask(0, 10800, 1, 0), queueTask(7200, 600, 1, 0))
	if o.Preemptions != 1 || o.Finished != 2 {
		t.Fatalf("got %+v", o.PolicyResult)
	}
	near(t, "longest wait", o.Waits[1], 600)
	near(t, "shortest wait", o.Waits[0], 0)
	near(t, "mean completion", o.JCTMean, (11400+600)/2.)
	near(t, "mean slowdown", o.SlowdownMean, (11400./10800+1)/2)
}
