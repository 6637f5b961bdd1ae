package engine

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// floorLab is one host whose models have a floor.
type floorLab struct {
	*harness
	t *testing.T
}

func newFloorLab(t *testing.T, gpus int, floor work.Floor, tenants ...work.Tenant) floorLab {
	cfg := testConfig()
	cfg.KeepEnded = 100
	l := floorLab{newHarness(1, cfg, nil), t}
	pool := work.Pool{MinRuntime: 10 * time.Minute, Booking: work.BookingRules{MaxDuration: time.Hour, MaxAdvance: 999 * time.Hour, MaxPerTenant: 9}}
	l.setUp(pool, 1, gpus, append([]work.Tenant{{Name: work.ModelsTenant}, {Name: "a"}, {Name: "b"}}, tenants...)...)
	floor.Request.GPUs = 1
	l.step(SetFloor{Pool: "p", Floor: &floor})
	t.Cleanup(func() {
		if err := l.e.Check(); err != nil || l.err != nil {
			t.Error(err, l.err)
		}
	})
	return l
}

func (l floorLab) job(gpus int, s work.Spec) *Task {
	s.Request.GPUs = gpus
	if s.Tenant == "" {
		s.Tenant = "a"
	}
	return l.e.env.Tasks[l.submit(s, 999*time.Hour)]
}

func (l floorLab) worker() *Task {
	return l.job(1, work.Spec{Tenant: work.ModelsTenant, Class: work.Inference, Elastic: work.Elastic{Labels: map[string]string{work.WorkerLabel: "1"}}})
}

func (l floorLab) expect(state work.State, tasks ...*Task) {
	l.t.Helper()
	for _, t := range tasks {
		if t.State != state {
			l.t.Fatalf("task %d is %s (%s), want %s", t.ID, t.State, l.e.StateReason(t).Msg, state)
		}
	}
}

func (l floorLab) says(got, want string) {
	l.t.Helper()
	if !strings.Contains(got, want) {
		l.t.Errorf("got %q, want %q in it", got, want)
	}
}

func reclaimedWorkers(e *Engine, idle []work.TaskID) (all []work.TaskID) {
	for _, r := range e.Reclaim("p", idle) {
		all = append(all, r.Workers...)
	}
	return all
}

func (l floorLab) reclaims(idle []work.TaskID, want ...work.TaskID) {
	l.t.Helper()
	if got := reclaimedWorkers(l.e, idle); !slices.Equal(got, want) {
		l.t.Fatalf("workers %v are reclaimed, want %v", got, want)
	}
}

func TestFloorIsLentOnlyWithConsent(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 5, Needed: 1})
	checkpoints := work.Spec{CheckpointInterval: time.Minute}
	first, plain := l.job(1, checkpoints), l.job(1, work.Spec{})
	slow, borrower := l.job(1, work.Spec{CheckpointInterval: time.Minute, Grace: 2 * time.Minute}), l.job(1, checkpoints)
	l.expect(work.Queued, plain, slow, borrower)
	l.says(l.e.StateReason(plain).Msg, "kept for models")

	l.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Request: work.Request{GPUs: 1}}})
	l.expect(work.StateRunning, first, borrower)
	l.says(l.e.DescribeBorrowing(borrower), "the models' floor")
	l.expect(work.StateRunning, l.worker(), first)
	l.expect(work.Queued, plain, slow, borrower, l.worker())
}

func TestBorrowersWithAMinuteOfGrace(t *testing.T) {
	for _, s := range []work.Spec{
		{CheckpointInterval: time.Hour, Grace: time.Minute},
		{Elastic: work.Elastic{Labels: map[string]string{work.RequeueLabel: "1"}}},
	} {
		l := newFloorLab(t, 2, work.Floor{GPUs: 1})
		first, borrower := l.job(1, work.Spec{}), l.job(1, s)
		l.expect(work.StateRunning, first, borrower)
		l.step(ProcessExited{Owner: borrower.CurrentLease.Owner(0), Exit: work.Exit{Code: 137, KilledExternally: true, CutShort: true}})
		x, _ := l.e.Explain(borrower.ID)
		l.says(x.CutShort, "attempt 1 was killed after its grace period of 1m")
	}
}

func TestExpectedStartDoesNotCountOnTheFloor(t *testing.T) {
	l, s := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1}), work.Spec{MaxRuntime: time.Hour}
	l.job(1, s)
	l.job(1, s)
	if x, _ := l.e.Explain(l.job(1, s).ID); x.Start.Likely < l.now.Add(2*time.Hour) {
		t.Errorf("the third job on one GPU is expected in %s", x.Start.Likely.Sub(l.now))
	}
}

func TestFloorGrowsAsJobsEnd(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	a, b, next := l.job(1, work.Spec{}), l.job(1, work.Spec{}), l.job(1, work.Spec{Tenant: "b"})
	l.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Needed: 1, Request: work.Request{GPUs: 1}}})
	worker, wish := l.worker(), l.worker()
	l.pass(l.now.Add(time.Hour))
	l.expect(work.Queued, worker)
	l.step(Cancel{Task: a.ID})
	l.expect(work.StateRunning, worker)
	l.step(Cancel{Task: b.ID})
	l.expect(work.StateRunning, next)
	if !l.e.AboveFloor(wish) || l.e.AboveFloor(worker) {
		t.Error("only the second worker is above the floor")
	}
}

func TestWorkersAboveFloorAreReclaimed(t *testing.T) {
	l := newFloorLab(t, 3, work.Floor{GPUs: 1, Needed: 1})
	floor, extra := l.worker(), l.worker()
	job := l.job(2, work.Spec{})
	l.expect(work.Queued, job, l.worker())
	l.reclaims(nil, extra.ID)
	l.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Needed: 1, Request: work.Request{GPUs: 1}, EmptyWorkers: []work.TaskID{floor.ID}}})
	l.reclaims(nil, floor.ID)
	l.step(Cancel{Task: extra.ID})
	l.expect(work.StateRunning, job)
	l.job(1, work.Spec{})
	l.reclaims([]work.TaskID{floor.ID})
}

func TestOversizedJob(t *testing.T) {
	for guarantee, want := range []work.State{work.StateRunning, work.Queued} {
		l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1}, work.Tenant{Name: work.ModelsTenant, GuaranteeGPUs: float64(guarantee)})
		worker := l.worker()
		job := l.job(2, work.Spec{CheckpointInterval: time.Minute})
		l.says(l.e.DescribeOversized(job), []string{"is not preempted", "is preempted"}[guarantee])
		l.reclaims(nil)
		// A conversation keeps the job out. If requests could preempt it, so does any recent need.
		l.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Needed: 1, InUse: guarantee == 0, Request: work.Request{GPUs: 1}}})
		l.reclaims([]work.TaskID{worker.ID})
		l.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Needed: 1 - guarantee, Request: work.Request{GPUs: 1}}})
		l.reclaims([]work.TaskID{worker.ID}, worker.ID)
		l.step(Cancel{Task: worker.ID})
		l.expect(work.StateRunning, job)
		l.worker()
		l.expect(want, job)
	}
}

func TestZeroGuaranteeKeepsNothing(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1}, work.Tenant{Name: work.ModelsTenant, ZeroGuarantee: true})
	worker := l.worker()
	l.job(1, work.Spec{})
	l.job(1, work.Spec{})
	l.reclaims(nil)
	l.reclaims([]work.TaskID{worker.ID}, worker.ID)
}

func TestPinnedModelsMakeJobImpossible(t *testing.T) {
	l := newFloorLab(t, 4, work.Floor{PinnedGPUs: 1})
	l.expect(work.StateRunning, l.job(3, work.Spec{}))
	l.job(4, work.Spec{})
	l.says(l.err.Error(), "keep 1 of the 4 GPUs of pool p, which leaves 3")
	l.err = nil
}

func TestGuaranteeOverridesDefaultFloorLast(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1}, work.Tenant{Name: "b", GuaranteeGPUs: 2})
	worker, borrower := l.worker(), l.job(1, work.Spec{})
	for _, victim := range []*Task{borrower, worker} {
		l.expect(work.StateRunning, worker)
		owner := l.job(1, work.Spec{Tenant: "b"})
		l.pass(l.now.Add(10*time.Minute + time.Second))
		l.expect(work.StateRunning, owner)
		l.expect(work.Queued, victim)
	}
}

func TestVictimsWereToldThatTheyBorrow(t *testing.T) {
	l := newFloorLab(t, 3, work.Floor{}, work.Tenant{Name: "b", GuaranteeGPUs: 1})
	old := l.job(2, work.Spec{CheckpointInterval: time.Second})
	l.pass(l.now.Add(time.Hour))
	told, owner := l.job(1, work.Spec{}), l.job(1, work.Spec{Tenant: "b"})
	l.pass(l.now.Add(11 * time.Minute))
	l.expect(work.StateRunning, old, owner)
	l.expect(work.Queued, told)
}

func TestBookingTakesWorkersAboveFloor(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1})
	floor, extra := l.worker(), l.worker()
	l.step(Book{Tenant: "a", Pool: "p", GPUs: 1, Duration: time.Hour})
	l.pass(l.now.Add(time.Second))
	l.expect(work.StateRunning, floor)
	l.expect(work.Queued, extra)
}

func TestLeaseRunsUntilDistantBooking(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{})
	l.step(Book{Tenant: "b", Pool: "p", GPUs: 1, From: l.now.Add(48 * time.Hour), Duration: time.Hour})
	lease := l.e.env.Tasks[l.step(Submit{work.Spec{Tenant: "a", Pool: "p", LeaseTTL: 99 * time.Hour, Grace: time.Second, Request: work.Request{GPUs: 1}}})]
	l.says(l.e.DescribeBorrowing(lease), "booking begins")
	l.pass(l.now.Add(48*time.Hour + time.Minute))
	l.expect(work.Failed, lease)
}

func TestDependencyOnFirstIndex(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	array, _ := work.ParseArray("0-1")
	first := []work.TaskID{l.submit(work.Spec{Tenant: "a", Array: &array, Request: work.Request{GPUs: 1}}, time.Minute)}
	single, whole := l.job(1, work.Spec{After: first, AfterSingle: first}), l.job(1, work.Spec{After: first})
	l.step(Cancel{Task: first[0] + 1})
	l.pass(l.now.Add(time.Hour))
	l.expect(work.StateRunning, single)
	l.expect(work.StateCancelled, whole)
}

// TestFloorAmongNeighbours plays the model endpoint in TestTenancy's neighbourhoods. The invariants must hold, and a
// worker without a guarantee must preempt only borrowers of the floor.
func TestFloorAmongNeighbours(t *testing.T) {
	t.Parallel()
	seeds := uint64(10)
	if !testing.Short() {
		seeds = uint64(hosttest.Scaled(t, *tenancySeeds/2))
	}
	for seed := range seeds {
		n := newTenancy(seed, nil)
		guarantee := pickOf[float64](n.rng, 0, 0, 2)
		n.step(SetTenant{work.Tenant{Name: work.ModelsTenant, GuaranteeGPUs: guarantee}})
		n.e.Follow(func(f Fact) {
			if c, ok := f.(LeaseClosing); ok && c.Reason.Code == work.Preempted && guarantee == 0 {
				if by := n.e.pools.PreemptorOf(c.Task); by != nil && by.Spec.IsModelWorker() {
					n.expect("consent", n.e.env.MayBorrowFloor(n.e.env.Tasks[c.Task]), n.e.env.Tasks[c.Task])
				}
			}
		})
		for i := 0; i < 50 && n.err == nil; i++ {
			n.misbehave()
			r := work.Request{GPUs: 1 + n.rng.IntN(2)}
			if i%5 == 0 {
				n.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: n.rng.IntN(5), Needed: n.rng.IntN(3), Request: r}})
				n.try(func() { n.submit(*n.e.trialWorker("p", n.e.Leftover("p", r, 1024)).Spec, n.minutes(30)) })
			}
			var idle []work.TaskID
			for _, task := range n.e.Tasks() {
				if n.e.StateReason(task); task.Spec.IsModelWorker() && !n.e.JobsInTheWay(task.ID).Blocked {
					idle = append(idle, task.ID)
				}
			}
			for _, id := range reclaimedWorkers(n.e, idle) {
				n.try(func() { n.step(Cancel{Task: id}) })
			}
			n.pass(n.now.Add(n.minutes(3)))
			n.err = cmp.Or(n.err, n.e.Check())
		}
		if n.err != nil {
			t.Errorf("seed %d: %v", seed, n.err)
		}
	}
}

func TestTenantsShareWhatModelsLeave(t *testing.T) {
	l := newFloorLab(t, 4, work.Floor{GPUs: 2, Needed: 2})
	l.expect(work.StateRunning, l.worker(), l.worker(), l.job(1, work.Spec{}), l.job(1, work.Spec{Tenant: "b"}))
	if _, entitled, _ := l.e.pools.All[0].Shares.FairShare(l.now, "a"); entitled != 0.25 {
		t.Errorf("a fair share of %g, want a quarter", entitled)
	}
}

func TestGPUStates(t *testing.T) {
	l := newFloorLab(t, 3, work.Floor{GPUs: 1})
	expect := func(want ...GPUState) {
		t.Helper()
		var got []GPUState
		for n := range want {
			state, _ := l.e.GPUStates().Of(n)
			got = append(got, state)
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
	expect(GPUFree, GPUFree, GPUKept)
	job := l.job(2, work.Spec{})
	borrower := l.job(1, work.Spec{CheckpointInterval: time.Minute})
	expect(GPUAllocated, GPUAllocated, GPULent)
	l.step(Cancel{Task: job.ID})
	l.step(Cancel{Task: borrower.ID})
	l.expect(work.StateRunning, l.worker(), l.worker())
	expect(GPUAllocated, GPUFree, GPUReclaimable)
}

func TestOversizedJobIsToldWhatItWaitsFor(t *testing.T) {
	for guarantee := range 2 {
		l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1, InUse: true}, work.Tenant{Name: work.ModelsTenant, GuaranteeGPUs: float64(guarantee)})
		l.worker()
		job := l.job(2, work.Spec{})
		x, _ := l.e.Explain(job.ID)
		l.says(x.Reason.Msg, []string{"when the models have a pause", "(their floor; see gpupool gpus); it does not fit beside"}[guarantee])
		l.says(x.Overtaking, []string{"it gets the next GPUs", "while the models keep"}[guarantee])
	}
}

func TestSuccessorOfADrainedWorkerGetsTheNextGPU(t *testing.T) {
	for others := range 2 { // Without another GPU, the queued job is oversized.
		l := newFloorLab(t, 2+others, work.Floor{GPUs: 1, Needed: 1})
		old, job := l.worker(), l.job(1, work.Spec{})
		for range others {
			l.job(1, work.Spec{})
		}
		next := l.job(1, work.Spec{Tenant: "b"})
		l.step(SetGPUVerdict{GPU: state.GPUsOf(old.CurrentLease.HeldParts())[0], Action: gpu.VerdictDrain, Reason: "a fan", By: "ann"})
		l.changeFloor(func(f *work.Floor) { f.ReplacedWorkers = []work.TaskID{old.ID} })
		successor := l.worker()
		l.step(Cancel{Task: job.ID})
		l.expect(work.StateRunning, old, successor)
		l.expect(work.Queued, next)
	}
}
