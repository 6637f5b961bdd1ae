package engine

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/preempt"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// HistoryChecker verifies the invariants of an engine's sequence of facts (journaled state changes): that state
// transitions are legal, no task is lost or runs twice in one epoch, preemption respects quotas, and replaying the
// facts gives the same state. A lease is a task's allocation of GPUs, and its epoch increases with each placement.
//
// A preemption is recorded as a ReservationSet fact. Its ReclaimVictims are preempted to reclaim quota or borrowed
// GPUs, and its OtherVictims for any other reason. A Placed fact with a non-zero ResumedFromEpoch wakes a parked
// (suspended) task. GPU amounts are in thousandths of a GPU, except for a tenant's limits, which are in GPUs.
type HistoryChecker struct {
	cfg         Config
	replica     *Engine // built only by replaying the facts
	states      map[work.TaskID]work.State
	started     map[work.Owner]bool
	epochs      map[work.TaskID]uint32
	lastState   State  // the copy taken by the last CheckRecovery
	lastEncoded []byte // its encoding at that time
}

// NewHistoryChecker returns a checker for an engine with this configuration.
func NewHistoryChecker(cfg Config) *HistoryChecker {
	return &HistoryChecker{
		cfg:     cfg,
		replica: New(cfg),
		states:  map[work.TaskID]work.State{},
		started: map[work.Owner]bool{},
		epochs:  map[work.TaskID]uint32{},
	}
}

// Add checks the facts of one Step of e, and replays them on the replica.
func (h *HistoryChecker) Add(e *Engine, facts []Fact) error {
	for _, f := range facts {
		if err := h.checkFact(e.env.Now, f); err != nil {
			return fmt.Errorf("%s %+v: %w", f.Kind(), f, err)
		}
		b, err := Encode(e.env.Now, f)
		if err != nil {
			return err
		}
		at, decoded, err := Decode(b)
		if err != nil {
			return err
		}
		if err := h.replica.Replay(at, decoded); err != nil {
			return err
		}
	}
	h.replica.stores.RestoreClock(e.env.Now, h.replica.env.Clock) // Time passes without a fact, but the clock must be replayed.
	return nil
}

// checkFact checks a fact against the state before it.
//
// In a Submitted fact, a non-zero OnEndOf means that the new task is the on-end command (epilogue) of the task with
// that ID.
func (h *HistoryChecker) checkFact(now work.Time, f Fact) error {
	switch f := f.(type) {
	case Submitted:
		if _, known := h.states[f.Task]; known {
			return fmt.Errorf("task %d was accepted twice", f.Task)
		}
		h.states[f.Task] = work.Queued
		if t := h.replica.env.Tasks[f.OnEndOf]; f.OnEndOf != 0 && (t == nil || !t.OnEndPending()) {
			return fmt.Errorf("the on-end command of task %d is submitted twice, or before its end", f.OnEndOf)
		}
	case Placed:
		if h.replica.env.Tasks[f.Task] == nil {
			return fmt.Errorf("placed task %d is not known", f.Task)
		}
		if f.Epoch <= h.epochs[f.Task] {
			return fmt.Errorf("epoch %d was used before", f.Epoch)
		}
		h.epochs[f.Task] = f.Epoch
		if t := h.replica.env.Tasks[f.Task]; now < t.Spec.Begin && t.Epoch == 0 { // The clock may be set back after its start.
			return fmt.Errorf("task %d is placed %s before its start time", f.Task, t.Spec.Begin.Sub(now))
		}
		return cmp.Or(h.checkEligible(f), h.checkHealthyGPUs(f), h.checkReservedForPreemptor(f),
			h.checkQuotaLimit(f), h.checkGuaranteesReclaimable(f))
	case PodBindingChanged:
		return h.checkChargeKept(f)
	case Resizing:
		return h.checkGrowsOnHealthyGPU(f)
	case Faulted:
		return h.checkFaultIsNew(f)
	case ReservationSet:
		h.replica.stores.AdvanceTo(now)
		return cmp.Or(h.checkPreemptor(f), h.checkVictims(f))
	case LeaseClosing, Suspended:
		return h.checkPreemptorStillWaits(f)
	case Started:
		if h.started[f.Owner] {
			return fmt.Errorf("owner %v was started twice", f.Owner)
		}
		h.started[f.Owner] = true
	case StateChanged:
		was, known := h.states[f.Task]
		if !known || !was.CanBecome(f.State) {
			return fmt.Errorf("task %d may not go from %q to %q", f.Task, was, f.State)
		}
		h.states[f.Task] = f.State
		if c := f.Reason.Code; f.State == work.Failed && state.IsAllocFailure(c) {
			return fmt.Errorf("task %d has failed for its site's fault: %s", f.Task, c)
		}
		return h.checkExpiry(f)
	case TasksPurged:
		for _, id := range f.Tasks {
			if !h.states[id].Terminal() {
				return fmt.Errorf("task %d was forgotten while it was %s", id, h.states[id])
			}
			if t := h.replica.env.Tasks[id]; t != nil && (t.OnEndPending() || t.WebhookPending()) {
				return fmt.Errorf("task %d was forgotten before its on-end command or its webhook", id)
			}
		}
	}
	return nil
}

// checkQuotaLimit verifies that a placement keeps its tenant and team within their GPU, CPU, memory and per-model limits. It reads
// the limits itself, so that it does not share a mistake with package quota. Seven sevenths are 1001 thousandths.
func (h *HistoryChecker) checkQuotaLimit(f Placed) (err error) {
	for _, limits := range h.limitsFor(f) {
		err = cmp.Or(err, h.checkLimitsOf(limits, f))
	}
	return err
}

// limitsFor returns the settings in force of a placement's tenant, and those of its team, unless the tenant has booked its GPUs.
func (h *HistoryChecker) limitsFor(f Placed) (all []work.Tenant) {
	e := h.replica
	tenant := e.quota.Tenant(e.env.Tasks[f.Task].Tenant())
	if tenant == nil {
		return nil
	}
	isUnbooked := func(g int) bool {
		return !slices.ContainsFunc(e.bookings.All(), func(b *calendar.Entry) bool {
			return b.Tenant == tenant.Name && !b.All && b.From <= e.env.Now && slices.Contains(b.GPUs, g)
		})
	}
	all = append(all, tenant.InForce())
	if team := all[0].Team; team != "" && (len(state.GPUsOf(f.Parts)) == 0 || state.AnyGPU(f.Parts, isUnbooked)) {
		all = append(all, e.quota.Entry(work.TeamPrefix+team).InForce())
	}
	return all
}

func (h *HistoryChecker) checkLimitsOf(tenant work.Tenant, f Placed) error {
	e := h.replica
	use := e.quota.Usage(tenant.Name)
	if milli := use.Milli + work.TotalMilli(f.Parts); milli > use.Milli && tenant.LimitGPUs > 0 && float64(milli) > math.Ceil(tenant.LimitGPUs*1001) {
		return fmt.Errorf("tenant %s now holds %d thousandths, its limit is %g GPUs", tenant.Name, milli, tenant.LimitGPUs)
	}
	for _, p := range f.Parts {
		use.CPUMilli += p.CPUMilli
		use.MemMiB += p.MemMiB
		overCPU := tenant.LimitCPUMilli > 0 && p.CPUMilli > 0 && use.CPUMilli > tenant.LimitCPUMilli
		overMemory := tenant.LimitMemMiB > 0 && p.MemMiB > 0 && use.MemMiB > tenant.LimitMemMiB
		if f.ResumedFromEpoch == 0 && (overCPU || overMemory) { // A woken task already held its CPU and memory.
			return fmt.Errorf("tenant %s now holds %d mCPU and %d MiB, more than its limits", tenant.Name, use.CPUMilli, use.MemMiB)
		}
	}
	for name, limit := range tenant.LimitModels { // map order is irrelevant: any violation may be reported
		// Sum the new allocations that are on this GPU model.
		added := work.TotalMilli(slices.DeleteFunc(slices.Clone(f.Parts), func(p work.Part) bool {
			return len(p.Slices) == 0 || !work.IsKind(name, e.env.GPUAt(p.Slices[0].GPU).Model)
		}))
		if held := e.quota.HeldOfModel(tenant.Name, name) + added; added > 0 && float64(held) > math.Ceil(limit*1001) {
			return fmt.Errorf("tenant %s now holds %d thousandths of %s, its limit is %g GPUs", tenant.Name, held, name, limit)
		}
	}
	return nil
}

// checkGuaranteesReclaimable verifies that a non-preemptible task leaves the other tenants' guaranteed quotas
// reclaimable.
func (h *HistoryChecker) checkGuaranteesReclaimable(f Placed) error {
	if reason := h.replica.guarantees.WhyForbidden(h.replica.env.Tasks[f.Task], f.Parts); reason.Code != "" && f.ResumedFromEpoch == 0 {
		return fmt.Errorf("task %d is placed on guaranteed GPUs: %s", f.Task, reason.Msg)
	}
	return nil
}

// checkEligible verifies that a placed task is not held, deferred or waiting for dependencies, and that its tenant is
// below its limit of running tasks.
func (h *HistoryChecker) checkEligible(f Placed) error {
	t := h.replica.env.Tasks[f.Task]
	if t.Gated() {
		return fmt.Errorf("task %d is placed while it is held, or before its dependencies have ended", t.ID)
	}
	for _, tenant := range h.limitsFor(f) {
		running := h.replica.quota.Usage(tenant.Name).Running
		if f.ResumedFromEpoch == 0 && tenant.MaxRunning > 0 && running >= tenant.MaxRunning { // A woken task already counts as running.
			return fmt.Errorf("tenant %s has %d running tasks before one more is placed, and a limit of %d", tenant.Name, running, tenant.MaxRunning)
		}
	}
	return nil
}

func (h *HistoryChecker) checkHealthyGPUs(f Placed) error {
	for _, n := range state.GPUsOf(f.Parts) {
		besideOthers := h.replica.env.Tasks[f.Task].Spec.Request.BesideMiB > 0 && h.replica.ForeignMiB(n) > 0
		if g := h.replica.env.GPUAt(n); g.Health != gpu.HealthOK && !besideOthers {
			return fmt.Errorf("task %d is placed on GPU %d, which is %s", f.Task, n, g.Health)
		}
	}
	return nil
}

// checkReservedForPreemptor verifies that capacity freed by preemption goes only to the preemptor.
func (h *HistoryChecker) checkReservedForPreemptor(f Placed) error {
	for _, p := range h.replica.pools.All {
		for _, r := range p.Reservations {
			for _, g := range state.GPUsOf(r.Parts) {
				if r.Preempts() && r.Task != f.Task && slices.Contains(state.GPUsOf(f.Parts), g) {
					return fmt.Errorf("task %d takes GPU %d, which was preempted for task %d", f.Task, g, r.Task)
				}
			}
		}
	}
	return nil
}

func (h *HistoryChecker) checkGrowsOnHealthyGPU(f Resizing) error {
	_, p := h.replica.env.MustPart(f.Owner)
	for _, s := range p.Slices {
		if g := h.replica.env.GPUAt(s.GPU); g.Health.OutOfService() && state.Milli(f.Slices) > p.Milli() {
			return fmt.Errorf("task %d gets more of GPU %d, which is %s", f.Owner.Task, g.Number, g.Health)
		}
	}
	return nil
}

func (h *HistoryChecker) checkFaultIsNew(f Faulted) error {
	if last := h.replica.inventory.Faults(f.GPU).Last.At; f.At <= last {
		return fmt.Errorf("a fault of GPU %d at %d is counted after one at %d", f.GPU, f.At, last)
	}
	if t := h.replica.env.Tasks[f.Owner.Task]; f.Owner != (work.Owner{}) && t == nil {
		return fmt.Errorf("a fault of GPU %d is one of task %d, which is not known", f.GPU, f.Owner.Task)
	}
	return nil
}

// checkExpiry verifies that a task that has run never expires.
func (h *HistoryChecker) checkExpiry(f StateChanged) error {
	if t := h.replica.env.Tasks[f.Task]; f.State == work.Expired && t != nil && t.StartedAt != 0 {
		return fmt.Errorf("task %d has run and is expired", t.ID)
	}
	return nil
}

// checkPreemptor verifies that a task does not preempt again while its earlier victims are stopping, and that it
// reclaims quota only within its tenant's guarantee.
func (h *HistoryChecker) checkPreemptor(f ReservationSet) error {
	e, t := h.replica, h.replica.env.Tasks[f.Task]
	if len(f.ReclaimVictims)+len(f.OtherVictims) == 0 {
		return nil
	}
	if r := t.Reservation(); r != nil && r.Preempts() {
		return fmt.Errorf("task %d preempts %v %v while its earlier victims are leaving", t.ID, f.ReclaimVictims, f.OtherVictims)
	}
	if e.pools.QuotaVictims(f) > 0 && !e.preemption.MayClaimQuota(t) && !e.pools.RegainsFloor(t) {
		return fmt.Errorf("task %d preempts by quota, but its tenant already has its guaranteed quota", t.ID)
	}
	return nil
}

// checkVictims verifies the minimum run time, the hourly limit, and that each victim's tenant was above its guarantee.
func (h *HistoryChecker) checkVictims(f ReservationSet) error {
	if len(f.ReclaimVictims) == 0 {
		return nil
	}
	e := h.replica
	preemptingTask := e.env.Tasks[f.Task]
	p := preemptingTask.Pool
	if !preemptingTask.MayPreemptMore(e.pools.QuotaVictims(f), e.env.Now) {
		return fmt.Errorf("%d tasks are preempted after %d within the hour, and the limit is %d",
			len(f.ReclaimVictims), state.CountLastHour(p.Preemptions, e.env.Now), p.PreemptPerHour)
	}
	var victims []recall.Victim
	for _, id := range f.ReclaimVictims {
		t := e.env.Tasks[id]
		switch {
		case t == nil || t.CurrentLease == nil ||
			(!t.IsRunning() && !t.CurrentLease.StillStarting() && !t.HasFinishedParking()):
			return fmt.Errorf("task %d is preempted, but is not running", id)
		case t.IsRunning() && !t.IsModelWorker() && e.env.Now < min(t.StartedAt, preemptingTask.QueuedAt).Add(p.MinRuntime):
			// The victim is protected until it has run, or the preemptor has waited, for MinRuntime.
			return fmt.Errorf("task %d is preempted after %s, within the minimum run time of %s", id, e.env.Now.Sub(t.StartedAt), p.MinRuntime)
		case !e.env.Borrows(t.CurrentLease): // Quota does not protect a task on another pool's hosts.
			victims = append(victims, recall.Victim{Candidate: recall.Candidate{Tenant: t.Tenant(), Parts: t.CurrentLease.HeldParts()}})
		}
	}
	// Judge the quotas as they will be once the changes in progress have completed, under the relaxed rules of a
	// last-resort search.
	undo := e.preemption.AssumePendingChanges()
	defer undo()
	if x := (preempt.Preemptor{Policy: e.preemption, Task: preemptingTask, LastResort: true}); !x.QuotasAllow(victims) {
		return fmt.Errorf("a tenant loses tasks %v, and is guaranteed what they hold", f.ReclaimVictims)
	}
	return nil
}

// checkPreemptorStillWaits verifies that no task restarts or stays suspended for a preemptor that has gone.
func (h *HistoryChecker) checkPreemptorStillWaits(f Fact) error {
	e := h.replica
	t := e.env.Tasks[TaskOf(f)]
	switch f := f.(type) {
	case LeaseClosing:
		c := f.Reason.Code
		restartsForPreemptor := (c == work.Migrated || c == work.Resized) &&
			t.PlannedRestart != nil && t.PlannedRestart.Preemptor != 0 &&
			t.SizePinnedBy == "" // No user requested the resize.
		if restartsForPreemptor && e.pools.PreemptorOf(t.ID) == nil {
			return fmt.Errorf("task %d starts again for task %d, which does not wait for it any more", t.ID, t.PlannedRestart.Preemptor)
		}
	case Suspended:
		if lease := t.CurrentLease; lease != nil && lease.Preemptor != 0 && e.pools.PreemptorOf(t.ID) == nil && // Its preemptor has gone.
			t.Pool.Queue.Len() == 0 && !e.env.OnDrainingGPU(lease) && // Nothing else needs it to leave.
			lease.Phase() == PhaseSuspending {
			return fmt.Errorf("task %d stays suspended for task %d, which does not wait for it any more", t.ID, lease.Preemptor)
		}
	}
	return nil
}

// CheckRecovery compares the live, the replayed and the restored state byte for byte, and their timers.
func (h *HistoryChecker) CheckRecovery(e *Engine) error {
	// The copy that the previous call took must not have changed as the engine went on.
	if h.lastEncoded != nil {
		if again, err := h.lastState.Encode(); err != nil || !bytes.Equal(h.lastEncoded, again) {
			return cmp.Or(err, fmt.Errorf("a copy of the state changed when the engine went on:\nthen %s\nnow  %s", h.lastEncoded, again))
		}
	}

	state, err := e.State()
	if err != nil {
		return err
	}
	live, err := state.Encode()
	if err != nil {
		return err
	}
	h.lastState = state
	h.lastEncoded = live

	// Replaying the journal must give the live state.
	if replayed, err := h.replica.Snapshot(); err != nil || !bytes.Equal(live, replayed) {
		return cmp.Or(err, fmt.Errorf("replaying the journal gives another state:\nlive     %s\nreplayed %s", live, replayed))
	}
	if err := h.replica.checkCounts(); err != nil {
		return fmt.Errorf("replaying the journal gives different counters: %w", err)
	}

	// Restoring a snapshot must give it too.
	restored, err := Restore(h.cfg, live)
	if err != nil {
		return err
	}
	if again, err := restored.Snapshot(); err != nil || !bytes.Equal(live, again) {
		return cmp.Or(err, fmt.Errorf("restoring the snapshot gives another state:\nlive     %s\nrestored %s", live, again))
	}

	liveTimers := e.durableTimers()
	replayedTimers := h.replica.durableTimers()
	restoredTimers := restored.durableTimers()
	if !slices.Equal(liveTimers, replayedTimers) || !slices.Equal(liveTimers, restoredTimers) {
		return fmt.Errorf("other deadlines are kept:\nlive     %v\nreplayed %v\nrestored %v", liveTimers, replayedTimers, restoredTimers)
	}
	return nil
}

// durableTimers lists the future timers that replay and restore must reproduce. The other kinds are set afresh after
// a restart.
func (e *Engine) durableTimers() []timer.Timer {
	volatile := []timer.Kind{timer.TTL, timer.TTLStopwatches, timer.Preempt, timer.Lease, timer.Idle, timer.Resize, timer.RecoveryGraceEnd, timer.ClaimEnd,
		timer.KeptLimitReview}
	out := slices.DeleteFunc(slices.Clone(e.env.Timers.All()), func(t timer.Timer) bool {
		return t.At <= e.env.Now || slices.Contains(volatile, t.Kind) || !e.isCurrent(t)
	})
	slices.SortFunc(out, timer.Timer.Compare)
	return slices.Compact(out)
}

// checkChargeKept verifies that rebinding never raises a tenant's usage, and never drops the quota charge of a member
// that may still run.
func (h *HistoryChecker) checkChargeKept(f PodBindingChanged) error {
	_, p := h.replica.env.MustPart(f.Owner)
	before, after := p.Milli(), f.Part.Milli()
	droppedEarly := after == 0 && before > 0 && p.Phase != PhaseEnded
	if after > before || droppedEarly {
		return fmt.Errorf("member %s was charged %d thousandths of a GPU, and now %d", f.Owner, before, after)
	}
	return nil
}
