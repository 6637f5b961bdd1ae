package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func agreeing() work.Spec { return work.Spec{Elastic: work.Elastic{Requeue: new(true)}} }

func (l floorLab) parkedNotebook() *Task {
	notebook := l.job(1, work.Spec{Tenant: "b", Class: work.Interactive, Elastic: work.Elastic{OnIdle: work.IdlePark}})
	l.step(Park{Task: notebook.ID, By: "b"})
	return notebook
}

func TestPoolDefaultYieldsToTheUsersWord(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{})
	l.parkedNotebook()
	declining := []*Task{
		l.job(1, work.Spec{Elastic: work.Elastic{NoPreempt: true}}),
		l.job(1, work.Spec{Elastic: work.Elastic{Requeue: new(false)}, CheckpointInterval: time.Hour}),
		l.job(1, work.Spec{Elastic: work.Elastic{Labels: map[string]string{work.RequeueLabel: "0"}}}),
	}
	silent := l.job(1, work.Spec{})
	l.expect(work.Queued, silent)
	pool := l.e.pools.All[0].Pool
	pool.RequeueByDefault = true
	l.step(SetPools{[]work.Pool{pool}})
	l.expect(work.StateRunning, silent)
	l.expect(work.Queued, declining...)
}

func TestTaskWithinItsGuaranteeKeepsAParkedTasksGPU(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{}, work.Tenant{Name: "c", GuaranteeGPUs: 1})
	notebook := l.parkedNotebook()
	job := l.job(1, work.Spec{Tenant: "c"})
	l.step(Wake{Task: notebook.ID, By: "b"})
	l.pass(l.now.Add(time.Hour))
	if !job.IsRunning() || job.PreemptionCount > 0 || strings.Contains(l.e.DescribeBorrowing(job), "parked") {
		t.Errorf("it is %s, was preempted %d times, and is told %q", job.State, job.PreemptionCount, l.e.DescribeBorrowing(job))
	}
}

func TestBorrowerReturnsReservedGPUs(t *testing.T) {
	for _, byAdmin := range []bool{false, true} {
		l := newFloorLab(t, 2, work.Floor{}, work.Tenant{Name: "c"})
		running, first, borrower := l.job(1, work.Spec{}), l.job(2, work.Spec{Tenant: "b"}), l.job(1, agreeing())
		l.says(l.e.DescribeBorrowing(borrower), "it is preempted when that task can start")
		if byAdmin {
			first = l.job(1, work.Spec{Tenant: "c"})
			l.step(ChangeSpec{Task: first.ID, Priority: new(work.High), Operator: true})
		} else {
			l.step(Cancel{Task: running.ID})
		}
		l.expect(work.StateRunning, first)
		l.says(borrower.RestartReason.Msg, "whose reserved GPUs it had borrowed")
	}
}

// Format 8 lent a parked task's GPU to any preemptible task, and its owner must still get it back.
func TestBorrowerOfAnEarlierReleaseKeepsItsTerms(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{})
	notebook := l.parkedNotebook()
	borrower := l.job(1, agreeing())
	borrower.Spec = new(*borrower.Spec)
	borrower.Spec.Requeue = nil
	l.step(Wake{Task: notebook.ID, By: "b"})
	l.expect(work.StateRunning, notebook)
}

func TestBookingNeedsConsentInItsLastDay(t *testing.T) {
	for ahead, want := range map[time.Duration]work.State{25 * time.Hour: work.StateRunning, 23 * time.Hour: work.Queued} {
		l := newFloorLab(t, 1, work.Floor{})
		l.step(Book{Tenant: "b", Pool: "p", GPUs: 1, From: l.now.Add(ahead), Duration: time.Hour, By: "b", Operator: false, Kind: ""})
		l.expect(want, l.job(1, work.Spec{}))
	}
}

// TestOptionsStartTheTask follows each option that a waiting task is told of.
func TestOptionsStartTheTask(t *testing.T) {
	for _, c := range []struct {
		name  string
		fill  func(floorLab)
		limit time.Duration
	}{
		{"behind a time limit", func(l floorLab) { l.job(1, work.Spec{MaxRuntime: 3 * time.Hour}); l.job(2, work.Spec{Tenant: "b"}) }, 179 * time.Minute},
		{"behind no limit", func(l floorLab) { l.job(1, work.Spec{}); l.job(2, work.Spec{Tenant: "b"}) }, time.Hour},
		{"before a booking", func(l floorLab) {
			l.step(Book{Tenant: "b", Pool: "p", GPUs: 2, From: l.now.Add(2 * time.Hour), Duration: time.Hour, By: "b", Operator: false, Kind: ""})
		}, 118 * time.Minute},
		{"beside a parked task", func(l floorLab) { l.job(1, work.Spec{}); l.parkedNotebook() }, 0},
	} {
		want, followed := "; submitted again with --requeue, it would start now", []work.Spec{agreeing()}
		if c.limit > 0 {
			want = " --time " + work.FormatDuration(c.limit) + ")" + want
			followed = append(followed, work.Spec{MaxRuntime: c.limit})
		}
		for _, s := range followed {
			t.Run(c.name, func(t *testing.T) {
				l := newFloorLab(t, 2, work.Floor{})
				c.fill(l)
				for range 20 { // The task is far from the head of its sub-queue.
					l.says(l.e.ReasonFor(l.job(1, work.Spec{}), Viewer{Role: work.RoleTenant}).Msg, want)
				}
				l.pass(l.now.Add(time.Minute))
				l.expect(work.StateRunning, l.job(1, s))
			})
		}
	}
}

func TestRayWorkerIsNotToldOfAFlagThatItLacks(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{})
	l.parkedNotebook()
	worker := l.job(1, work.Spec{Elastic: work.Elastic{Labels: map[string]string{"ray": "cluster"}}})
	l.expect(work.Queued, worker)
	if msg := l.e.ReasonFor(worker, Viewer{Role: work.RoleTenant}).Msg; strings.Contains(msg, "--requeue") {
		t.Errorf("got %q", msg)
	}
}

func TestRequeuedBorrowerKeepsItsPosition(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	running, first, borrower := l.job(1, work.Spec{}), l.job(2, work.Spec{Tenant: "b"}), l.job(1, agreeing())
	l.pass(l.now.Add(time.Minute))
	later := l.job(2, work.Spec{})
	l.step(Cancel{Task: running.ID})
	l.expect(work.StateRunning, first)
	l.pass(l.now.Add(time.Minute))
	l.step(Cancel{Task: first.ID})
	l.expect(work.StateRunning, borrower)
	l.expect(work.Queued, later)
}

func TestBorrowerDoesNotHideTheLatestStart(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	l.job(1, work.Spec{MaxRuntime: time.Hour})
	first := l.job(2, work.Spec{Tenant: "b"})
	l.expect(work.StateRunning, l.job(1, agreeing()))
	if wait := l.e.estimator.EstimateStarts(first.Pool.Name)[first.ID].AtLatest.Sub(l.now); wait < time.Hour || wait > 65*time.Minute {
		t.Errorf("it starts in %s at the latest; want just over an hour", wait)
	}
}
