package lifecycle

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// A task goes through every kind of move: each is reported once, with its duration, and nothing is kept at the end.
// Package metrics compares the tracker with an engine over random histories.
func TestMoves(t *testing.T) {
	tr := NewTracker()
	var got []string
	tr.Observe(func(c *Change) {
		if c.Move != "" {
			got = append(got, fmt.Sprint(c.Move, " ", c.MoveDuration))
		}
	})
	at := func(second int, facts ...engine.Fact) {
		for _, f := range facts {
			tr.Commit(loop.Commit{Events: []loop.Event{{At: work.Time(second) * work.Time(time.Second), Fact: f, Task: 1}}})
		}
	}
	owner := func(epoch uint32) work.Owner { return work.Owner{Task: 1, Epoch: epoch} }
	became := func(s work.State) engine.Fact { return engine.StateChanged{Task: 1, State: s} }
	placed := func(epoch, runs uint32) engine.Fact {
		return engine.Placed{Task: 1, Epoch: epoch, ResumedFromEpoch: runs, Parts: []work.Part{{Slices: []work.Slice{{Milli: 1000}}}}}
	}
	at(1, engine.Submitted{Task: 1, Spec: &work.Spec{}}, placed(1, 0), became(work.Starting), became(work.StateRunning))
	at(10, engine.Resizing{Owner: owner(1)})
	at(11, engine.Resized{Owner: owner(1)})
	at(20, engine.Suspending{Owner: owner(1)})
	at(22, engine.Suspended{Owner: owner(1)}, became(work.Parked), engine.Freed{Owner: owner(1)})
	at(30, engine.WakeRequested{Task: 1})
	at(33, placed(2, 1), engine.Resumed{Owner: owner(2)}, became(work.StateRunning))
	at(40, engine.LeaseClosing{Task: 1, Epoch: 2, Reason: work.Reason{Code: work.Resized}}, became(work.Queued))
	at(44, placed(3, 0), became(work.Starting), engine.Freed{Owner: owner(2)}, became(work.StateRunning))
	at(50, engine.LeaseClosing{Task: 1, Epoch: 3}, became(work.Succeeded))
	if want := []string{"resize 1s", "park 2s", "wake 3s", "restart 4s"}; !slices.Equal(got, want) {
		t.Errorf("moves %q, want %q", got, want)
	}
	if len(tr.tasks) != 1 {
		t.Error("the task is forgotten before its slices are free")
	}
	at(51, engine.Freed{Owner: owner(3)})
	if n := len(tr.tasks) + len(tr.arrays) + len(tr.dependents); n != 0 {
		t.Errorf("%d records are left", n)
	}
}
