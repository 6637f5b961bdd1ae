package engine

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

// referee checks each fact against the manual's queue rule and its table of victims. It judges on a replica, in the state
// before the fact, and states the rule in its own terms so that it shares no mistake with the scheduler.
type referee struct {
	*Engine
	seen          map[string]int // how often each clause allowed something
	startedWithin map[work.TaskID]bool
	firstSince    map[work.TaskID]work.Time
	err           error
}

func (r *referee) judge(now work.Time, f Fact) {
	r.env.Now = now
	var clause string
	var err error
	switch f := f.(type) {
	case Placed:
		r.startedWithin[f.Task] = r.pools.WithinGuarantee(r.env.Tasks[f.Task])
		clause, err = r.judgeStart(r.env.Tasks[f.Task], f.Parts)
	case ReservationSet:
		if len(f.Parts) > 0 && len(f.ReclaimVictims)+len(f.OtherVictims) == 0 && r.firstSince[f.Task] == 0 {
			r.firstSince[f.Task] = now
		}
		if t := r.env.Tasks[f.Task]; len(f.Parts) == 0 && t == r.first() && !t.Reservation().Preempts() {
			clause, err = r.judgeLostTurn(t)
		}
	case LeaseClosing:
		if t := r.env.Tasks[f.Task]; f.NextState == work.Queued && t.State == work.Yielding {
			clause, err = r.judgeRestart(t, f.Reason)
		}
	}
	r.seen[clause]++
	if r.err == nil && err != nil {
		r.err = fmt.Errorf("at %s: %w", now.Text(), err)
	}
	if err := r.Replay(now, f); r.err == nil {
		r.err = err
	}
}

func agreed(t *Task) bool {
	if t.NonPreemptible() || t.Spec.Requeue != nil {
		return !t.NonPreemptible() && *t.Spec.Requeue
	}
	return t.Pool.RequeueByDefault || t.Spec.CheckpointInterval > 0 || t.Spec.Revocable || t.Spec.OnResize == work.ResizeRestart
}

func isBatch(t *Task) bool {
	return !t.Spec.Class.LatencySensitive() && !t.Spec.IsExternalLease() && !strings.HasPrefix(t.Spec.Name, "Deployment/")
}

func (r *referee) isEndless(l *Lease, first *Task) bool {
	t := l.OwningTask
	isOnLoan := t.Backfill.For == first.ID && !t.Backfill.Stays
	isOld := t.RunTimeBeforePark+r.env.Now.Sub(l.Since) >= 48*time.Hour
	return !l.Closing && !isOnLoan && !t.IsModelWorker() && (!isBatch(t) || isOld) && r.env.LatestReleaseTime(t) > r.env.Now.Add(7*24*time.Hour)
}

// fitsWithout reports whether t would fit on the GPUs that it may use, if no GPUs were reserved and some leases left.
// GPUs that are being freed for a preemptor count too: the first task stays first, and gets them after that task.
func (r *referee) fitsWithout(t *Task, leaves func(*Lease) bool) bool {
	defer r.env.LiftReservations(t.Pool)()
	defer r.placer.HideForbidden(t)()
	trial := r.env.Cluster.Try()
	defer trial.Undo()
	for _, l := range r.leases.Sorted() {
		for i, p := range l.Parts {
			if p.Phase != PhaseFreed && !l.OwningTask.IsParked() && leaves(l) {
				trial.Free(l.Owner(i), p.Part)
			}
		}
	}
	return r.env.Cluster.Find(r.placer.Query(t)) != nil
}

// isBlocked reports whether a limit or another tenant's guarantee forbids a task, by its size or on the GPUs that are
// free for it. Waiting for more GPUs would not help, so it is not first.
func (r *referee) isBlocked(t *Task) bool {
	defer r.env.SuspendOwnReservation(t)()
	_, forbidden := r.placer.Choose(t, r.placer.Query(t))
	return forbidden.Code != "" || r.placer.WhyBlocked(t).Code != ""
}

// first is the task that should get the next GPUs, or nil.
func (r *referee) first() (first *Task) {
	p := r.pools.All[0]
	canBeFirst := func(t *Task) bool {
		isPreempting := t.Reservation() != nil && t.Reservation().Preempts()
		return t.IsQueued() && !isPreempting && !t.IsModelWorker() && !t.Spec.Request.NeedsNoGPU() && !r.isBlocked(t) &&
			r.fitsWithout(t, func(l *Lease) bool { return !r.isEndless(l, t) })
	}
	for _, reservation := range p.BackfillReservations() {
		if t := r.env.Tasks[reservation.Task]; canBeFirst(t) {
			return t
		}
	}
	for _, t := range r.pools.QueuedTasks(p) {
		if (first == nil || r.pools.RanksBefore(t, first)) && canBeFirst(t) {
			first = t
		}
	}
	return first
}

// canUse reports whether the first task has a use for a GPU that another task is getting.
func (r *referee) canUse(first *Task, g int) bool {
	defer r.env.ReinstateReservations(first.Pool, r.env.SuspendReservations(first.Pool.BackfillReservations()))
	defer r.placer.HideForbidden(first)()
	own := first.Reservation()
	switch {
	case !r.env.Cluster.Usable(g) || !slices.Contains(r.env.SuitableGPUs(first.Pool, first.Request()), r.env.GPUAt(g)):
		return false
	case own == nil:
		return r.env.Cluster.Feasible(first.Pool.Name, work.Request{
			GPUs: first.Request().GPUs, Members: first.Request().Members, Models: []string{r.env.GPUAt(g).Model}}, true)
	}
	couldReplace := func(reserved int) bool {
		isBusy := slices.ContainsFunc(r.env.LeasesOnGPU(reserved), func(l *Lease) bool {
			return !l.Closing && !l.OwningTask.IsModelWorker() && (l.OwningTask.Backfill.For == 0 || l.OwningTask.Backfill.Stays)
		})
		return isBusy && r.env.GPUAt(g).IsUnallocated() && r.env.GPUAt(reserved).Host == r.env.GPUAt(g).Host && first.Request().GPUs > 0
	}
	return state.AnyGPU(own.Parts, func(reserved int) bool { return reserved == g || couldReplace(reserved) })
}

func (r *referee) judgeStart(t *Task, parts []work.Part) (clause string, err error) {
	first := r.first()
	if first == nil || first == t || !state.AnyGPU(parts, func(g int) bool { return r.canUse(first, g) }) {
		return "", nil
	}
	own, isPrivileged := first.Reservation(), first.HasRestrictedPriority() || r.pools.WithinGuarantee(first)
	switch predicted := r.predictor.QueuedRunTime(t); {
	case t.IsParked():
		return "a waking task", nil
	case t.Reservation() != nil && t.Reservation().Preempts():
		return "its victims have left", nil
	case r.pools.WithinGuarantee(t) || r.pools.WithinFloor(t):
		return "a guarantee", nil
	case t.HasRestrictedPriority() && !first.HasRestrictedPriority():
		return "an admin's priority", nil
	case t.Tenant() == first.Tenant() && t.MoreUrgentThan(first):
		return "a more urgent task", nil
	case r.pools.RanksBefore(t, first) && (own == nil || t.QueuedAt == r.env.Now && !r.isWaiting(own)):
		return "", nil
	case own == nil:
	case !isPrivileged && first.DrainedAttempts == 0 && isBatch(t) && r.env.Now.Sub(r.firstSince[first.ID]) < first.Pool.ReserveAfter &&
		isBatch(first) && r.env.MinMilli(first) > 1000 &&
		first.Pool.Shares.UsedPerWeight(r.env.Now, t.Tenant()) <= first.Pool.Shares.UsedPerWeight(r.env.Now, first.Tenant()):
		return "nothing is kept yet", nil
	case agreed(t):
		return "consent", nil
	case r.env.LatestReleaseTime(t) <= r.limitsEnd(own):
		return "a time limit", nil
	case !isPrivileged && t.Spec.Estimate > 0:
		return "an estimate", nil
	case !isPrivileged && predicted.Samples >= 8 && predicted.HasEvidence():
		return "earlier runs", nil
	}
	return "", fmt.Errorf("task %d passes task %d (%s), which is first, on %s; its reservation: %+v",
		t.ID, first.ID, first.Request(), work.GPUList(state.GPUsOf(parts)), own)
}

func (r *referee) isWaiting(own *Reservation) bool {
	return state.AnyGPU(own.Parts, func(g int) bool { return r.env.GPUAt(g).IsUnallocated() })
}

// limitsEnd is the last time limit among the tasks that can be in a reservation's way. One without has an hour left.
func (r *referee) limitsEnd(own *Reservation) (end work.Time) {
	request := r.env.Tasks[own.Task].Request()
	for _, p := range own.Parts {
		for _, l := range r.leases.OnHost[p.Host] {
			if request.CPUMilli == 0 && !own.Overlaps(l.HeldParts()) {
				continue
			}
			if limit := r.env.LatestReleaseTime(l.OwningTask); limit < state.Never {
				end = max(end, limit)
			} else {
				end = max(end, r.env.Now.Add(time.Hour+r.env.Cfg.Grace))
			}
		}
	}
	return end
}

func (r *referee) judgeLostTurn(first *Task) (clause string, err error) {
	arrivesAhead := func(t *Task) bool {
		hasRight := r.pools.WithinGuarantee(t) || t.HasRestrictedPriority() || t.Tenant() == first.Tenant() && t.MoreUrgentThan(first)
		return (t.QueuedAt == r.env.Now || hasRight) && r.pools.RanksBefore(t, first)
	}
	if !r.isWaiting(first.Reservation()) && slices.ContainsFunc(r.pools.QueuedTasks(first.Pool), arrivesAhead) {
		return "going ahead while no GPU waits", nil
	}
	return "", fmt.Errorf("a later task passes task %d (%s), which was first with %+v", first.ID, first.Request(), first.Reservation())
}

func (r *referee) judgeRestart(v *Task, why work.Reason) (row string, err error) {
	by := r.pools.PreemptorOf(v.ID)
	switch {
	case why.Code == work.Requeued || why.Code == work.TimeLimitReached || why.Code == work.Retried:
		return "", nil // Its user or an admin asked for that.
	case r.env.OnDrainingGPU(v.CurrentLease):
		return "restart for a drain", nil
	case why.Code == work.Idle && v.IdleAction() == work.IdleYield, why.IsMove() && v.Spec.OnResize == work.ResizeRestart:
		return "", nil
	case why.Code != work.Preempted || v.NonPreemptible():
	case by == nil:
		for _, b := range r.bookings.All() {
			wasWarned := v.CurrentLease.Since <= b.From.Add(-24*time.Hour) || r.startedWithin[v.ID] || v.CurrentLease.ResumedFromEpoch != 0
			if b.From <= r.env.Now && (agreed(v) || v.Spec.Estimate > 0 || v.IsModelWorker() || wasWarned) {
				return "restart for a booking", nil
			}
		}
	case by.Tenant() != v.Tenant() && r.pools.WithinGuarantee(by):
		return "restart for a guarantee", nil
	case by.Tenant() == v.Tenant() && by.Pool.PreemptLower && by.Spec.Outranks(v.Spec):
		return "restart for its tenant's priority", nil
	case by.IsParked() && (agreed(v) || v.IsModelWorker() || v.ParkableIfDynamic()):
		return "restart for a wake", nil
	case by.IsModelWorker() && v.Loan == state.FloorLoan && agreed(v):
		return "restart for the floor", nil
	case v.Backfill.For != 0 && (agreed(v) || v.Spec.Estimate > 0 && r.env.Now >= v.Backfill.Until):
		return "restart for a reservation", nil
	}
	return "", fmt.Errorf("task %d is restarted unasked: %s", v.ID, why.Msg)
}

// fullPool is a pool with a standing queue: one server, or three hosts of two GPU models, with processes or pods.
type fullPool struct {
	*neighbourhood
	referee *referee
	hasPods bool
}

func newFullPool(seed uint64, p mutator) fullPool {
	cfg := testConfig()
	cfg.MaxGrace, cfg.KeepEnded = testGrace, 1000
	f := fullPool{neighbourhood: &neighbourhood{harness: newHarness(seed, cfg, p)}, hasPods: seed%4 == 3}
	f.referee = &referee{Engine: New(cfg), seen: map[string]int{}, startedWithin: map[work.TaskID]bool{}, firstSince: map[work.TaskID]work.Time{}}
	f.e.Follow(func(fact Fact) { f.referee.judge(f.e.env.Now, fact) })
	f.slowStops = f.rng.IntN(2) == 0
	f.step(SetPools{[]work.Pool{{
		Name: "p", Mode: work.Dynamic, OnKubernetes: f.hasPods, MinRuntime: testMinRuntime, PreemptLower: seed%7 == 0, RequeueByDefault: seed%11 == 10,
		ReserveAfter: drawReserveAfter(seed),
		Booking:      work.BookingRules{MaxDuration: 24 * time.Hour, MaxAdvance: 99 * time.Hour, MaxPerTenant: 1, UnusedTimeout: 15 * time.Minute},
	}}})
	for _, name := range []string{"a", "b", "c", work.ModelsTenant} {
		f.step(SetTenant{work.Tenant{Name: name}})
	}
	f.step(SetTenant{work.Tenant{Name: "d", GuaranteeGPUs: pickOf(f.rng, 0, 0, 2.0), LimitGPUs: pickOf(f.rng, 0, 4.0)}})

	inventory, models := Inventory{Site: "test"}, []string{"H100-80GB"}
	if seed%2 == 1 {
		models = []string{"H100-80GB", "H100-80GB", "T4"}
	}
	for h, model := range models {
		host := gpu.HostInfo{Name: fmt.Sprint("h", h), CPUMilli: 64000, MemMiB: 2 << 20}
		for g := range max(8/len(models), 4) {
			host.GPUs = append(host.GPUs, gpu.GPUInfo{ID: fmt.Sprint(h, ".", g), Model: model})
		}
		inventory.Hosts = append(inventory.Hosts, host)
	}
	f.step(inventory)
	if seed%5 == 0 {
		f.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Request: work.Request{GPUs: 1}}})
	}
	return f
}

func (f fullPool) submitSome() {
	r := f.rng
	s := work.Spec{Tenant: pickOf(r, "a", "b", "c", "d"), Priority: pickOf(r, work.Normal, work.Normal, work.Normal, work.Low, work.High)}
	s.Request = pickOf(r, work.Request{GPUs: 1}, work.Request{GPUs: 1}, work.Request{GPUs: 2}, work.Request{GPUs: 4}, work.Request{GPUs: 2, Members: 3},
		work.Request{Milli: 143}, work.Request{Milli: 400})
	s.Request.Models = pickOf(r, nil, nil, []string{"H100-80GB"}, []string{"T4"})
	s.Request.CPUMilli = pickOf[int64](r, 0, 0, 8000, 24000)
	runs, count := pickOf(r, f.minutes(50), f.minutes(50), f.minutes(600), f.minutes(6000)), 1
	switch r.IntN(10) {
	case 0:
		s.Requeue = new(r.IntN(4) > 0)
	case 1:
		s.CheckpointInterval = time.Minute
	case 2:
		s.Estimate = pickOf(r, runs, runs/4)
	case 3, 4:
		s.MaxRuntime = pickOf(r, runs+time.Minute, time.Hour, 30*24*time.Hour)
	case 5:
		s.Name, s.Class, s.OnIdle, s.Request = "Deployment/notebook", work.Interactive, work.IdlePark, work.Request{GPUs: 1}
	case 6: // A sweep, whose runs become predictable, though not all.
		s = work.Spec{Tenant: "a", Name: "Job/sweep", Priority: work.Normal, Request: work.Request{GPUs: 1}}
		runs, count = 10*time.Minute, 5
	case 7:
		s.NoPreempt = true
	}
	for range count {
		if f.hasPods {
			s.Name, s.AdoptedWorkload, s.OnIdle = strings.Replace("Job/"+s.Name, "Job/Deployment", "Deployment", 1), fmt.Sprint(f.e.LastTask()), ""
		}
		f.try(func() { f.submit(s, pickOf(r, runs, runs, runs, runs, runs, runs, runs, 3*runs)) })
	}
}

func (f fullPool) act() {
	tasks := slices.DeleteFunc(f.e.Tasks(), (*Task).HasEnded)
	if f.e.pools.All[0].Waiting < 8 {
		f.submitSome()
		return
	}
	t := pickOf(f.rng, tasks...)
	events := []Event{Cancel{Task: t.ID}, Hold{Task: t.ID, On: !t.OnHold}, ChangeSpec{Task: t.ID, Priority: new(work.High), Operator: true}, Tick{}}
	for _, t := range tasks {
		switch {
		case t.IsParked():
			events = append(events, Wake{Task: t.ID, By: "its owner"})
		case t.IsRunning() && t.Spec.OnIdle == work.IdlePark:
			events = append(events, Park{Task: t.ID, By: "its owner"})
		}
	}
	switch n := f.rng.IntN(40); {
	case n == 0:
		events = []Event{Book{Tenant: "b", Pool: "p", GPUs: 1, From: f.now.Add(f.minutes(3000)), Duration: time.Hour, By: "b", Operator: false, Kind: ""}}
	case n == 1:
		g := f.rng.IntN(len(f.e.env.Cluster.GPUs))
		f.try(func() { f.step(SetGPUVerdict{GPU: g, Action: gpu.VerdictDrain, By: "an admin"}) })
		events = []Event{SetGPUVerdict{GPU: g, By: "an admin"}}
	case n < 6 && f.e.pools.All[0].Floor != nil && f.e.pools.All[0].WorkerMilli == 0:
		worker := work.Elastic{Labels: map[string]string{work.WorkerLabel: "1"}}
		f.submit(work.Spec{Tenant: work.ModelsTenant, Class: work.Inference, Request: work.Request{GPUs: 1}, Elastic: worker}, time.Hour)
	}
	f.try(func() { f.step(pickOf(f.rng, events...)) })
}

func playFullPool(seed uint64, p mutator) (seen map[string]int, err error) {
	f := newFullPool(seed, p)
	for i := 0; i < 150 && f.referee.err == nil && f.err == nil; i++ {
		f.act()
		f.pass(f.now.Add(pickOf(f.rng, time.Second, f.minutes(10), f.minutes(10), f.minutes(240))))
		if f.err == nil {
			f.err = f.e.Check()
		}
	}
	if f.err != nil {
		return nil, f.err
	}
	return f.referee.seen, f.referee.err
}

var drawnPools = flag.Int("pools", 2000, "full pools in which to check the queue's rule")

// TestQueueRule checks two invariants in drawn full pools. A GPU that the first task can use goes to another task only by
// a clause of the rule. Every restart matches a row of the table of victims, which asks for consent to every loan.
func TestQueueRule(t *testing.T) {
	t.Parallel()
	pools, total := hosttest.Scaled(t, *drawnPools), map[string]int{}
	if testing.Short() {
		pools = 4
	}
	seeds := labSeeds(t, pools)
	for _, seed := range seeds {
		seen, err := playFullPool(seed, nil)
		exemptions.Judge(t, seed, err)
		for clause, n := range seen { // map order is irrelevant: sums
			total[clause] += n
		}
	}
	delete(total, "")
	t.Logf("%d pools: %v", len(seeds), total)
	const clauses = 18
	if len(total) < clauses && !testing.Short() {
		t.Errorf("only %d of %d clauses were exercised: %v", len(total), clauses, slices.Sorted(maps.Keys(total)))
	}
}

func TestQueueRuleCatchesPlantedBugs(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	onStart := func(plant func(*Engine)) mutator { return after(func(e *Engine, _ HostJoined) { plant(e) }) }
	for _, bug := range []struct {
		name, want string
		plant      mutator
	}{
		{"wide tasks get no reservation", "passes task", onStart(func(e *Engine) {
			e.reserver.Reserves = func(t *Task) bool { return e.reserver.MayBeFirst(t) && t.Request().GPUs < 2 }
		})},
		{"a higher rank takes waiting GPUs", "passes task", onStart(func(e *Engine) {
			e.pools.GoesAhead = func(t *Task, r *Reservation) bool { return t.InQueue && e.pools.RanksBefore(t, e.env.Tasks[r.Task]) }
		})},
		{"a task without a limit counts as having a day left", "passes task", onStart(func(e *Engine) {
			e.backfill.EndByLimit = func(l *Lease) work.Time { return e.backfill.LimitOrAnHour(l).Add(24 * time.Hour) }
		})},
		{"a task that backfilled by its limit or its earlier runs is preempted", "restarted unasked", after(func(e *Engine, f Placed) {
			e.env.Tasks[f.Task].Backfill = state.Backfill{For: f.Backfill.For}
		})},
		{"silence is consent to borrow a parked task's GPU", "restarted unasked", onStart(func(e *Engine) {
			e.pools.All[0].RequeueByDefault = true
			e.backfill.TermsFor = e.backfill.TermsByLimit
		})},
	} {
		var err error
		for seed := uint64(0); seed < 100 && err == nil; seed++ {
			_, err = playFullPool(seed, bug.plant)
		}
		if err == nil || !strings.Contains(err.Error(), bug.want) {
			t.Errorf("%s: got %v, want an error with %q", bug.name, err, bug.want)
		}
	}
}
