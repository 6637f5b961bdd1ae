package engine

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Ledger checks what no single state can show: that state transitions are legal, no task is lost or runs twice in one
// epoch, preemption respects quotas, and replaying the facts gives the same state.
type Ledger struct {
	cfg     Config
	shadow  *Engine
	states  map[work.TaskID]work.State
	started map[work.Owner]bool
	epochs  map[work.TaskID]uint32
	state   State  // the previous copy
	live    []byte // its encoding at that time
}

// NewLedger makes a ledger for an engine with this configuration.
func NewLedger(cfg Config) *Ledger {
	return &Ledger{cfg: cfg, shadow: New(cfg), states: map[work.TaskID]work.State{}, started: map[work.Owner]bool{}, epochs: map[work.TaskID]uint32{}}
}

// Add takes the facts of one Step of e.
func (l *Ledger) Add(e *Engine, facts []Fact) error {
	for _, f := range facts {
		if err := l.checkFact(e.now, f); err != nil {
			return fmt.Errorf("%s %+v: %w", f.Kind(), f, err)
		}
		b, err := Encode(e.now, f)
		if err != nil {
			return err
		}
		at, decoded, err := Decode(b)
		if err != nil {
			return err
		}
		if err := l.shadow.Replay(at, decoded); err != nil {
			return err
		}
	}
	l.shadow.now = e.now
	return nil
}

// checkFact checks a fact against the state before it.
func (l *Ledger) checkFact(now work.Time, f Fact) error {
	switch f := f.(type) {
	case Submitted:
		if _, known := l.states[f.Task]; known {
			return fmt.Errorf("task %d was accepted twice", f.Task)
		}
		l.states[f.Task] = work.Queued
		if t := l.shadow.tasks[f.OnEndOf]; f.OnEndOf != 0 && (t == nil || !t.OnEndPending()) {
			return fmt.Errorf("the on-end command of task %d is submitted twice, or before its end", f.OnEndOf)
		}
	case Placed:
		if l.shadow.tasks[f.Task] == nil {
			return fmt.Errorf("placed task %d is not known", f.Task)
		}
		if f.Epoch <= l.epochs[f.Task] {
			return fmt.Errorf("epoch %d was used before", f.Epoch)
		}
		l.epochs[f.Task] = f.Epoch
		if begin := l.shadow.tasks[f.Task].Spec.Begin; now < begin {
			return fmt.Errorf("task %d is placed %s before its start time", f.Task, begin.Sub(now))
		}
		return cmp.Or(l.checkEligible(f), l.checkHealthyGPUs(f), l.checkReservedForPreemptor(f), l.checkQuotaLimit(f), l.checkPinned(f))
	case Rebound:
		return l.checkChargeKept(f)
	case Resizing:
		return l.checkGrowsOnHealthyGPU(f)
	case Faulted:
		return l.checkFaultIsNew(f)
	case Reserved:
		l.shadow.now = max(l.shadow.now, now)
		return cmp.Or(l.checkPreemptor(f), l.checkVictims(f))
	case Closing, Suspended:
		return l.checkStillNeeded(f)
	case Started:
		if l.started[f.Owner] {
			return fmt.Errorf("owner %v was started twice", f.Owner)
		}
		l.started[f.Owner] = true
	case Became:
		was, known := l.states[f.Task]
		if !known || !was.CanBecome(f.State) {
			return fmt.Errorf("task %d may not go from %q to %q", f.Task, was, f.State)
		}
		l.states[f.Task] = f.State
		if c := f.Reason.Code; f.State == work.Failed && isAllocFailure(c) {
			return fmt.Errorf("task %d has failed for its site's fault: %s", f.Task, c)
		}
		return l.checkExpiry(f)
	case Forgotten:
		for _, id := range f.Tasks {
			if !l.states[id].Terminal() {
				return fmt.Errorf("task %d was forgotten while it was %s", id, l.states[id])
			}
			if t := l.shadow.tasks[id]; t != nil && (t.OnEndPending() || t.WebhookPending()) {
				return fmt.Errorf("task %d was forgotten before its on-end command or its webhook", id)
			}
		}
	}
	return nil
}

// checkQuotaLimit reads the tenant's limits itself, so that it does not share a mistake with package quota.
func (l *Ledger) checkQuotaLimit(f Placed) error {
	e := l.shadow
	x := e.quota.Tenant(e.tasks[f.Task].Spec.Tenant)
	if x == nil {
		return nil
	}
	use := e.quota.Usage(x.Name)
	if milli := use.Milli + work.TotalMilli(f.Parts); x.LimitGPUs > 0 && float64(milli) > x.LimitGPUs*1000 {
		return fmt.Errorf("tenant %s now holds %d thousandths, its limit is %g GPUs", x.Name, milli, x.LimitGPUs)
	}
	for _, p := range f.Parts {
		use.CPUMilli, use.MemMiB = use.CPUMilli+p.CPUMilli, use.MemMiB+p.MemMiB
		if f.Runs == 0 && (x.LimitCPUMilli > 0 && p.CPUMilli > 0 && use.CPUMilli > x.LimitCPUMilli || x.LimitMemMiB > 0 && p.MemMiB > 0 && use.MemMiB > x.LimitMemMiB) {
			return fmt.Errorf("tenant %s now holds %d mCPU and %d MiB, more than its limits", x.Name, use.CPUMilli, use.MemMiB)
		}
	}
	for name, limit := range x.LimitModels { // order: any violation may be reported
		more := work.TotalMilli(slices.DeleteFunc(slices.Clone(f.Parts), func(p work.Part) bool {
			return len(p.Slices) == 0 || !work.IsModel(name, e.cluster.GPUs[p.Slices[0].GPU].Model)
		}))
		if held := e.quota.HeldOfModel(x.Name, name) + more; more > 0 && float64(held) > limit*1000 {
			return fmt.Errorf("tenant %s now holds %d thousandths of %s, its limit is %g GPUs", x.Name, held, name, limit)
		}
	}
	return nil
}

// checkPinned verifies that a non-preemptible task leaves the other tenants' guaranteed quotas reclaimable.
func (l *Ledger) checkPinned(f Placed) error {
	if why := l.shadow.guarantees.whyNot(l.shadow.tasks[f.Task], f.Parts); why.Code != "" && f.Runs == 0 {
		return fmt.Errorf("task %d is placed on guaranteed GPUs: %s", f.Task, why.Msg)
	}
	return nil
}

// checkEligible verifies that a placed task is not gated and that its tenant may run another.
func (l *Ledger) checkEligible(f Placed) error {
	t := l.shadow.tasks[f.Task]
	if t.gated() {
		return fmt.Errorf("task %d is placed while it is held, or before its dependencies have ended", t.ID)
	}
	if x := l.shadow.quota.Tenant(t.Spec.Tenant); x != nil && f.Runs == 0 && x.MaxRunning > 0 && l.shadow.quota.Usage(x.Name).Running >= x.MaxRunning {
		return fmt.Errorf("tenant %s has %d running tasks before one more is placed, and a limit of %d", x.Name, l.shadow.quota.Usage(x.Name).Running, x.MaxRunning)
	}
	return nil
}

func (l *Ledger) checkHealthyGPUs(f Placed) error {
	for _, n := range gpusOf(f.Parts) {
		if g := l.shadow.cluster.GPUs[n]; g.Health != gpu.HealthOK {
			return fmt.Errorf("task %d is placed on GPU %d, which is %s", f.Task, n, g.Health)
		}
	}
	return nil
}

// checkReservedForPreemptor verifies that capacity freed by preemption goes only to the preemptor.
func (l *Ledger) checkReservedForPreemptor(f Placed) error {
	for _, p := range l.shadow.pools.all {
		for _, r := range p.Reservations {
			for _, g := range gpusOf(r.Parts) {
				if r.preempts() && r.Task != f.Task && slices.Contains(gpusOf(f.Parts), g) {
					return fmt.Errorf("task %d takes GPU %d, which was preempted for task %d", f.Task, g, r.Task)
				}
			}
		}
	}
	return nil
}

func (l *Ledger) checkGrowsOnHealthyGPU(f Resizing) error {
	_, p := l.shadow.mustPart(f.Owner)
	for _, s := range p.Slices {
		if g := l.shadow.cluster.GPUs[s.GPU]; g.Health.Out() && milli(f.Slices) > p.Milli() {
			return fmt.Errorf("task %d gets more of GPU %d, which is %s", f.Owner.Task, g.Number, g.Health)
		}
	}
	return nil
}

func (l *Ledger) checkFaultIsNew(f Faulted) error {
	if last := l.shadow.inventory.Faults(f.GPU).Last.At; f.At <= last {
		return fmt.Errorf("a fault of GPU %d at %d is counted after one at %d", f.GPU, f.At, last)
	}
	if t := l.shadow.tasks[f.Owner.Task]; f.Owner != (work.Owner{}) && t == nil {
		return fmt.Errorf("a fault of GPU %d is one of task %d, which is not known", f.GPU, f.Owner.Task)
	}
	return nil
}

// checkExpiry verifies that a task that has run never expires.
func (l *Ledger) checkExpiry(f Became) error {
	if t := l.shadow.tasks[f.Task]; f.State == work.Expired && t != nil && t.Started != 0 {
		return fmt.Errorf("task %d has run and is expired", t.ID)
	}
	return nil
}

// checkPreemptor verifies that a task preempts once at a time, and by quota only within its guarantee.
func (l *Ledger) checkPreemptor(f Reserved) error {
	e, t := l.shadow, l.shadow.tasks[f.Task]
	if len(f.Victims)+len(f.OtherVictims) == 0 {
		return nil
	}
	if r := t.reservation(); r != nil && r.preempts() {
		return fmt.Errorf("task %d preempts %v %v while its earlier victims are leaving", t.ID, f.Victims, f.OtherVictims)
	}
	if e.pools.quotaVictims(f) > 0 && !e.preemption.mayClaimQuota(t) {
		return fmt.Errorf("task %d preempts by quota, but its tenant already has its guaranteed quota", t.ID)
	}
	return nil
}

// checkVictims verifies the minimum run time, the hourly limit, and that each victim's tenant was above its guarantee.
func (l *Ledger) checkVictims(f Reserved) error {
	if len(f.Victims) == 0 {
		return nil
	}
	e := l.shadow
	by := e.tasks[f.Task]
	p := by.pool
	if !by.mayPreemptMore(e.pools.quotaVictims(f), e.now) {
		return fmt.Errorf("%d tasks are preempted after %d within the hour, and the limit is %d", len(f.Victims), countLastHour(p.Preemptions, e.now), p.PreemptPerHour)
	}
	var lost []recall.Victim
	for _, id := range f.Victims {
		t := e.tasks[id]
		switch {
		case t == nil || t.lease == nil || t.State != work.StateRunning && !t.lease.stillStarting() && !t.isParked():
			return fmt.Errorf("task %d is preempted, but is not running", id)
		case t.State == work.StateRunning && e.now < min(t.Started, by.Queued).Add(p.MinRuntime):
			return fmt.Errorf("task %d is preempted after %s, within the minimum run time of %s", id, e.now.Sub(t.Started), p.MinRuntime)
		case !e.borrows(t.lease):
			lost = append(lost, recall.Victim{Offer: recall.Offer{Tenant: t.Spec.Tenant, Parts: t.lease.heldParts()}})
		}
	}
	defer e.preemption.supposeSettled()()
	if x := (preemptor{pe: e.preemption, task: by, lastResort: true}); !x.quotasAllow(lost) {
		return fmt.Errorf("a tenant loses tasks %v, and is guaranteed what they hold", f.Victims)
	}
	return nil
}

// checkStillNeeded verifies that no task restarts or stays suspended for a preemptor that has gone.
func (l *Ledger) checkStillNeeded(f Fact) error {
	e := l.shadow
	t := e.tasks[TaskOf(f)]
	switch f := f.(type) {
	case Closing:
		if c := f.Reason.Code; (c == work.Moved || c == work.Resized) && t.Plan != nil && t.Plan.For != 0 && t.SizedBy == "" && e.pools.preemptorOf(t.ID) == nil {
			return fmt.Errorf("task %d starts again for task %d, which does not wait for it any more", t.ID, t.Plan.For)
		}
	case Suspended:
		if x := t.lease; x != nil && x.For != 0 && e.pools.preemptorOf(t.ID) == nil && t.pool.queue.Len() == 0 && !e.onDrainingGPU(x) && x.Parts[0].Phase == PhaseSuspending {
			return fmt.Errorf("task %d stays suspended for task %d, which does not wait for it any more", t.ID, x.For)
		}
	}
	return nil
}

// Same compares the live, the replayed and the restored state byte for byte, and their timers.
func (l *Ledger) Same(e *Engine) error {
	if l.live != nil {
		if again, err := l.state.Encode(); err != nil || !bytes.Equal(l.live, again) {
			return cmp.Or(err, fmt.Errorf("a copy of the state changed when the engine went on:\nthen %s\nnow  %s", l.live, again))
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
	l.state = state
	l.live = live
	if replayed, err := l.shadow.Snapshot(); err != nil || !bytes.Equal(live, replayed) {
		return cmp.Or(err, fmt.Errorf("replaying the journal gives another state:\nlive     %s\nreplayed %s", live, replayed))
	}
	if err := l.shadow.checkCounts(); err != nil {
		return fmt.Errorf("replaying the journal gives different counters: %w", err)
	}
	restored, err := Restore(l.cfg, live)
	if err != nil {
		return err
	}
	if again, err := restored.Snapshot(); err != nil || !bytes.Equal(live, again) {
		return cmp.Or(err, fmt.Errorf("restoring the snapshot gives another state:\nlive     %s\nrestored %s", live, again))
	}
	if a, b, c := e.durableTimers(), l.shadow.durableTimers(), restored.durableTimers(); !slices.Equal(a, b) || !slices.Equal(a, c) {
		return fmt.Errorf("other deadlines are kept:\nlive     %v\nreplayed %v\nrestored %v", a, b, c)
	}
	return nil
}

// durableTimers lists the future timers that replay and restore must reproduce. The other kinds are set afresh after
// a restart.
func (e *Engine) durableTimers() []timer.Timer {
	volatile := []timer.Kind{timer.TTL, timer.TTLClocks, timer.Preempt, timer.Lease, timer.Idle, timer.Resize, timer.Settled}
	out := slices.DeleteFunc(slices.Clone(e.timers.All()), func(t timer.Timer) bool {
		return t.At <= e.now || slices.Contains(volatile, t.Kind) || !e.isCurrent(t)
	})
	slices.SortFunc(out, timer.Timer.Compare)
	return slices.Compact(out)
}
