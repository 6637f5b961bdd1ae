package engine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func (l floorLab) smallJob(tenant string, byOwner bool) *Task {
	return l.job(0, work.Spec{Tenant: tenant, ByOwner: byOwner, Request: work.Request{GPUMemMiB: 8 << 10, Isolation: work.IsolationShared}})
}

// offer tells the engine what a worker can spare, and returns the worker's size afterwards.
func (l floorLab) offer(worker *Task, spare work.SpareMemory) (milli int) {
	l.step(ResizeWorker{Worker: worker.ID, Spare: spare})
	return worker.CurrentLease.Milli()
}

func TestWorkerShrinksForItsOwnersJobAndGrowsBack(t *testing.T) {
	for _, pinned := range []int{0, 1} {
		l := newFloorLab(t, 1, work.Floor{GPUs: 1, Needed: 1, InUse: true, Busy: true, PinnedGPUs: pinned})
		worker := l.worker()
		job := l.smallJob("a", true)
		l.says(l.e.DescribeOversized(job), "shares its GPU with the models")
		l.offer(worker, work.SpareMemory{MiB: 7 << 10, IdleMiB: 9 << 10})
		l.expect(work.Queued, job)
		l.offer(worker, work.SpareMemory{MiB: 9 << 10})
		l.expect(work.StateRunning, job, worker)
		l.step(Cancel{Task: job.ID})
		if milli := l.offer(worker, work.SpareMemory{}); milli != 1000 || worker.Epoch != 1 {
			t.Errorf("the worker has %d/1000 of its GPU in attempt %d, want all in its first", milli, worker.Epoch)
		}
	}
}

func TestOnlyOneOwnersJobsMeetTheModels(t *testing.T) {
	for _, c := range []struct {
		tenant  string
		byOwner bool
		want    work.State
	}{{"a", true, work.StateRunning}, {"a", false, work.Queued}, {"b", true, work.Queued}, {"b", false, work.Queued}} {
		l := newFloorLab(t, 1, work.Floor{GPUs: 1, Needed: 1})
		first := l.smallJob("a", true)
		worker := l.worker()
		l.expect(work.StateRunning, first, worker)
		second := l.smallJob(c.tenant, c.byOwner)
		l.offer(worker, work.SpareMemory{MiB: 40 << 10})
		l.expect(c.want, second)
	}
}

func TestModelsDoNotJoinAStranger(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{GPUs: 1, Needed: 1})
	l.says(l.e.DescribeOversized(l.smallJob("a", false)), "trust: true")
	l.expect(work.Queued, l.worker())
}

func TestOwnersJobsKeepTheInvariants(t *testing.T) {
	for seed := range uint64(40) {
		rng := rand.New(rand.NewPCG(seed, 1))
		l := newFloorLab(t, 1+rng.IntN(2), work.Floor{GPUs: 1, Needed: 1})
		tasks := []*Task{l.worker()}
		for range 40 {
			switch rng.IntN(6) {
			case 0:
				tasks = append(tasks, l.worker())
			case 1, 2:
				tasks = append(tasks, l.smallJob([]string{"a", "a", "b"}[rng.IntN(3)], rng.IntN(4) > 0))
			default:
				if x := tasks[rng.IntN(len(tasks))]; !x.HasEnded() {
					l.step(Cancel{Task: x.ID})
				}
			}
			l.pass(l.now.Add(time.Minute))
			for _, x := range tasks {
				if x.IsModelWorker() && x.IsRunning() {
					l.offer(x, work.SpareMemory{MiB: rng.Int64N(40 << 10)})
				}
			}
			if err := l.e.Check(); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
	}
}

func TestOwnersJobIsToldWhatItWaitsFor(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{GPUs: 1, Needed: 1})
	l.worker()
	l.says(l.e.StateReason(l.smallJob("a", true)).Msg, "starts beside the models")
}

func TestOwnersJobForgoesMIGOnlyToSpareTheModels(t *testing.T) {
	for name, c := range map[string]struct {
		gpus   int
		edit   func(*work.Spec)
		shares bool
	}{
		"one GPU":     {1, func(*work.Spec) {}, true},
		"another GPU": {2, func(*work.Spec) {}, false},
		"a stranger":  {1, func(s *work.Spec) { s.ByOwner = false }, false},
		"MIG":         {1, func(s *work.Spec) { s.Request.Isolation = work.IsolationMIG }, false},
		"no sharing":  {1, func(s *work.Spec) { s.NoShare = true }, false},
	} {
		l := newFloorLab(t, c.gpus, work.Floor{GPUs: 1, Needed: 1})
		worker := l.worker()
		spec := work.Spec{ByOwner: true, IdempotencyKey: "k", Request: work.Request{GPUMemMiB: 2 << 10}}
		c.edit(&spec)
		job := l.job(0, spec)
		if l.job(0, spec) != job {
			t.Errorf("%s: a repeated submission is not recognised", name)
		}
		l.offer(worker, work.SpareMemory{MiB: 20 << 10})
		if shares := job.HasOpenLease() && job.CurrentLease.Parts[0].Slices[0].IsShared(); shares != c.shares {
			t.Errorf("%s: the job has a share: %t, want %t", name, shares, c.shares)
		}
	}
}
