package accounting

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Ledger records GPU usage by pool, tenant and day, next to a static baseline. In the baseline, each gang member holds
// whole GPUs until its allocation (an engine.Part) is freed, even while the task is parked (suspended).
//
// A task is charged to the pool that it was submitted to, wherever it runs, and moves to another pool only if its own
// is removed from the configuration. Time on a host that is down counts towards neither the usage nor the baseline.
//
// The ledger observes the engine's facts (journaled state changes); the engine does not depend on it. Each fact costs a
// walk over its task's leases.
type Ledger struct {
	e           *engine.Engine
	pools       map[string]*pool
	tasks       map[work.TaskID]*entry // tasks that hold resources
	scratchGPUs []int                  // reused by updateAllocation

	scratchKinds []kindShare // likewise

	movedSinceCheck bool // a task has been parked, woken or resized since TakeStaticFallbacks last ran
}

// entry is the accounting state of one task.
type entry struct {
	allocation
	pool        string // the pool that is charged
	utilisation Utilisation
	since       work.Time      // when the allocation or the utilisation last changed
	earlier     period         // before since, with the same allocation; zero if there is none
	gpus        []int          // the GPU of each of its slices
	kinds       []kindShare    // its allocation by GPU model
	borrowed    map[string]int // milli-GPUs borrowed, by lending pool
	reclaimedAt work.Time      // when the lender began to reclaim them
	shadow      shadowUsage    // its share of the pool's shadow estimate; see syncPools

	leased, woken int  // 1 if counted in the thrash detector's LeasedTasks and Woken, respectively
	parkedByUser  bool // cleared when the task runs again
}

// NewLedger starts a ledger that observes e. Existing allocations are counted from now.
func NewLedger(e *engine.Engine) *Ledger {
	lg := scanEngine(e)
	e.Follow(lg.observe)
	return lg
}

// scanEngine builds a ledger from e's current allocations, without subscribing to e.
func scanEngine(e *engine.Engine) *Ledger {
	lg := &Ledger{e: e, pools: map[string]*pool{}, tasks: map[work.TaskID]*entry{}}
	lg.syncPools()
	for _, t := range e.Tasks() {
		lg.syncTask(t, nil)
	}
	return lg
}

// observe updates the ledger after the engine has applied f.
func (lg *Ledger) observe(f engine.Fact) {
	switch f := f.(type) {
	case engine.Submitted, engine.SlicesCreated, engine.Started, engine.Exited, engine.ReservationSet, engine.Renewed, engine.Checkpointed:
		return // These facts are frequent and change no allocation.
	case engine.ClockSet:
		if f.Step != 0 {
			lg.followClock(f.Step)
		}
	case engine.PoolSet, engine.ModeSet:
		lg.syncPools()
	case engine.TenantSet:
		for _, p := range lg.pools { // map order is irrelevant: the pools are independent
			if f.IsNew {
				p.archiveTenant(f.Tenant.Name, lg.e.Now())
			}
			if a := p.Tenants[f.Tenant.Name]; a != nil {
				a.joinTeam(lg.e.TeamOf(f.Tenant.Name), lg.e.Now())
			}
		}
	case engine.HostAvailabilityChanged:
		lg.syncHost(f.Host, f)
	case engine.HostPoolChanged:
		lg.syncHost(f.Host, f)
	}
	if t := lg.e.Task(engine.TaskOf(f)); t != nil {
		if _, changed := f.(engine.StateChanged); changed && t.EndReportedLate > 0 && lg.tasks[t.ID] != nil {
			lg.refund(t.Tenant(), lg.tasks[t.ID], lg.e.Now().Add(-t.EndReportedLate))
		}
		lg.observeMove(t, f)
		lg.syncTask(t, f)
		lg.countEvent(t, f)
	}
}

// syncPools picks up new pools and changed policies. A change resets the pool's shadow estimate and its thrash guard.
// The estimate is what the pool would need in dynamic (GPU-sharing) mode. The guard ends that mode if tasks are
// suspended, resumed or resized too often.
func (lg *Ledger) syncPools() {
	for _, v := range lg.e.Pools() {
		p := lg.pools[v.Name]
		if p == nil {
			p = newPool(lg.e.Now())
			p.teamOf = lg.e.TeamOf
			lg.pools[v.Name] = p
		} else if v.EffectiveMode == p.mode && maps.Equal(v.TenantModes, p.tenantModes) && reflect.DeepEqual(v.Elastic, p.elastic) {
			continue
		}

		p.mode = v.EffectiveMode
		p.tenantModes = v.TenantModes
		p.elastic = v.Elastic
		p.shadow = shadow{}
		p.shadow.reset(lg.e.Now())
		p.guard.Log = nil
		p.guard.Detector.reset(lg.e.Now())
		for id, ent := range lg.tasks { // map order is irrelevant: the sums commute, and the pending list is sorted
			if t := lg.e.Task(id); t.Spec.Pool == v.Name {
				ent.shadow = shadowUsage{}
				lg.updateShadow(t, p, ent)
			}
		}
	}
}

// syncHost updates every task that has a member on the host.
func (lg *Ledger) syncHost(host int, f engine.Fact) {
	for _, l := range lg.e.Leases() {
		if slices.ContainsFunc(l.Parts, func(p *engine.Part) bool { return p.Host == host }) {
			lg.syncTask(lg.e.Task(l.Task), f)
		}
	}
}

// syncTask updates a task's entry from the engine's state.
func (lg *Ledger) syncTask(t *engine.Task, f engine.Fact) {
	p := lg.pools[t.Spec.Pool]
	ent := lg.tasks[t.ID]
	if ent != nil && ent.pool != t.Spec.Pool {
		lg.removeFromPool(t, ent)
		ent = nil
	}
	if ent == nil {
		if !t.HoldsResources() {
			return
		}
		ent = &entry{pool: t.Spec.Pool}
		lg.tasks[t.ID] = ent
	}
	lg.updateAllocation(t, p, ent, f)
	lg.updateUtilisation(t, p, ent, f)
	lg.updateShadow(t, p, ent)
	p.updateTaskCounts(t, ent, lg.e.Now())
	if t.Lease() == nil && ent.isZero() {
		delete(lg.tasks, t.ID)
	}
}

// removeFromPool removes a task's allocation from the pool that it was charged to.
func (lg *Ledger) removeFromPool(t *engine.Task, ent *entry) {
	p, now := lg.pools[ent.pool], lg.e.Now()
	p.updateShares(t.Tenant(), ent, now, func(a *Account, share allocation) { a.adjust(ent.utilisation, share.negated(), now) })
	p.updateOccupancy(ent.gpus, nil)
	for lender, milli := range ent.borrowed { // map order is irrelevant: the lenders are independent
		lg.loanBalance(lender, ent.pool).Milli -= milli
	}
	if ent.shadow.DynamicMilli > 0 {
		p.shadow.advance(now)
		p.shadow.remove(t.ID, &ent.shadow)
	}
	p.guard.Detector.advance(now, p.guardLimits().Window)
	p.guard.Detector.LeasedTasks -= ent.leased
	p.guard.Detector.Woken -= ent.woken
}

// updateAllocation recomputes a task's allocation and applies the difference to the accounts.
func (lg *Ledger) updateAllocation(t *engine.Task, p *pool, ent *entry, f engine.Fact) {
	var alloc allocation
	var borrowed map[string]int
	lg.scratchGPUs, lg.scratchKinds = lg.scratchGPUs[:0], lg.scratchKinds[:0]
	for l := range t.Leases() {
		for _, part := range l.Parts {
			host := lg.e.Hosts()[part.Host]
			if part.Phase == engine.PhaseFreed || !host.Up {
				continue
			}
			// An empty GPU that a parked task keeps from a waiting job saves nothing.
			share := allocation{staticMilli(t), int64(part.Milli()) + 1000*int64(len(l.Claim.EmptyGPUs))}
			alloc = alloc.plus(share)
			lg.scratchKinds = addShare(lg.scratchKinds, lg.e.KindOf(part), share)
			lg.scratchGPUs = append(lg.scratchGPUs, l.Claim.EmptyGPUs...)
			for _, s := range part.Slices {
				lg.scratchGPUs = append(lg.scratchGPUs, s.GPU)
			}
			if host.Pool != t.Spec.Pool && part.Milli() > 0 {
				if borrowed == nil {
					borrowed = map[string]int{}
				}
				borrowed[host.Pool] += part.Milli()
			}
		}
	}

	if len(borrowed)+len(ent.borrowed) > 0 {
		lg.updateLoanBalances(t, ent, borrowed, f)
	}
	if alloc == ent.allocation && slices.Equal(lg.scratchGPUs, ent.gpus) && slices.Equal(lg.scratchKinds, ent.kinds) {
		return
	}

	if ent.isZero() {
		ent.utilisation = utilisationOf(t)
	}
	now := lg.e.Now()
	p.updateShares(t.Tenant(), ent, now, func(a *Account, share allocation) { a.adjust(ent.utilisation, share.negated(), now) })
	ent.allocation, ent.kinds = alloc, append(ent.kinds[:0], lg.scratchKinds...)
	p.updateShares(t.Tenant(), ent, now, func(a *Account, share allocation) { a.adjust(ent.utilisation, share, now) })
	p.updateOccupancy(ent.gpus, lg.scratchGPUs)
	p.ExceededStatic = p.ExceededStatic || alloc.Allocated > alloc.StaticBaseline
	ent.gpus = append(ent.gpus[:0], lg.scratchGPUs...)
	ent.since, ent.earlier = now, period{}
}

// staticMilli returns the milli-GPUs of each member of a task under static allocation.
func staticMilli(t *engine.Task) int64 { return 1000 * int64(t.Spec.Request.WholeGPUs().GPUs) }

// utilisationOf classifies a task's current GPU time. A suspended task would be idle under static allocation. From a
// wake request until it runs, its utilization is unknown.
func utilisationOf(t *engine.Task) Utilisation {
	// The first gang member stands for the task.
	switch l := t.Lease(); {
	case l == nil || t.WakeRequested && l.Parts[0].Phase.MayBeSuspended():
		return Unknown
	case l.Parts[0].Phase.MayBeSuspended() || t.IsIdle():
		return Idle
	case t.Utilisation.Kind == elastic.Unknown:
		return Unknown
	}
	return Busy
}

// updateUtilisation reclassifies a task's GPU time as idle, busy or unknown. Idleness is backdated to its start, but
// not past the last change of allocation. Other changes apply from now, so the time before a task is first measured as
// busy stays unknown.
func (lg *Ledger) updateUtilisation(t *engine.Task, p *pool, ent *entry, f engine.Fact) {
	utilisation, now := utilisationOf(t), lg.e.Now()
	if ent.isZero() || utilisation == ent.utilisation {
		return
	}
	since := now
	if classified, ok := f.(engine.UtilisationClassified); ok && utilisation == Idle {
		since = min(max(classified.Utilisation.Since, ent.since), now)
	}
	p.updateShares(t.Tenant(), ent, now, func(a *Account, share allocation) { a.reclassify(share, ent.utilisation, utilisation, since, now) })
	ent.earlier = period{ent.utilisation, ent.since}
	ent.utilisation = utilisation
	ent.since = since
}

// countEvent updates the day's event counters.
func (lg *Ledger) countEvent(t *engine.Task, f engine.Fact) {
	var c Counts
	now := lg.e.Now()
	switch f := f.(type) {
	case engine.Placed:
		waited := max(now.Sub(t.QueuedAt).Milliseconds(), 0)
		if f.ResumedFromEpoch != 0 { // A parked task gets GPUs again.
			c = Counts{Woken: 1, WakeWaitMs: waited}
		} else {
			c = Counts{Placed: 1, WaitedMs: waited}
		}
	case engine.Suspending, engine.Resizing:
		c.Moves = 1
	case engine.MoveFailed:
		c.MoveFailed = 1
	case engine.LeaseClosing:
		if f.Reason.IsMove() {
			c.Moves = 1
		}
	case engine.StateChanged:
		c = countState(f)
	}
	if c == (Counts{}) {
		return
	}
	p := lg.pools[t.Spec.Pool]
	p.updateAccounts(t.Tenant(), now, func(a *Account) { a.today(now).add(c) })
	if t.Kind != "" {
		p.tenant(t.Tenant()).kind(t.Kind).today(now).add(c)
	}
}

func countState(f engine.StateChanged) (c Counts) {
	switch f.State {
	case work.Yielding: // The task is giving up its GPUs.
		if f.Reason.Code == work.Preempted || f.Reason.Code == work.Requeued {
			c.Preempted = 1
		}
	case work.Succeeded:
		c.Succeeded = 1
	case work.Failed:
		c.Failed = 1
	case work.StateCancelled:
		c.Cancelled = 1
	case work.Expired:
		c.Expired = 1
	}
	return c
}

// State is the ledger's part of a snapshot. Current allocations are rebuilt from the engine.
type State struct {
	Pools   []poolState  `json:"pools"`          // in the engine's order
	Entries []entryState `json:"open,omitempty"` // tasks that hold resources, by ID
}

// entryState is the persistent part of an entry. The JSON keys are persisted; do not rename them.
type entryState struct {
	Task        work.TaskID `json:"task"`
	Since       work.Time   `json:"since"`
	ReclaimedAt work.Time   `json:"called,omitempty"`
	Shadow      shadowUsage `json:"shade,omitzero"`

	ParkedByUser bool   `json:"requested,omitempty"`
	Earlier      period `json:"earlier,omitzero"`
}

// State returns a deep copy of the persistent state.
func (lg *Ledger) State() (s State) {
	for _, v := range lg.e.Pools() {
		s.Pools = append(s.Pools, lg.pools[v.Name].state())
	}
	for _, id := range slices.Sorted(maps.Keys(lg.tasks)) {
		ent := lg.tasks[id]
		s.Entries = append(s.Entries, entryState{id, ent.since, ent.reclaimedAt, ent.shadow, ent.parkedByUser, ent.earlier})
	}
	return s
}

// AddTo adds the state to the JSON object of an engine snapshot.
func (s State) AddTo(snapshot []byte) ([]byte, error) {
	b, err := json.Marshal(struct {
		Ledger State `json:"books"`
	}{s})
	if err != nil {
		return nil, err
	}
	// Join the two objects: {A} and {B} become {A,B}.
	return slices.Concat(snapshot[:len(snapshot)-1], []byte{','}, b[1:]), nil
}

// Restore rebuilds the ledger from the snapshot that e was restored from. If the snapshot has no accounting data,
// the ledger starts empty.
func Restore(e *engine.Engine, snapshot []byte) (lg *Ledger, err error) {
	var s anyFormatSnapshot
	if err := json.Unmarshal(snapshot, &s); err != nil {
		return nil, fmt.Errorf("cannot read the accounting data in the snapshot: %w", err)
	}
	defer func() { // Corrupt data may refer to tasks or pools that the engine lacks.
		if r := recover(); r != nil {
			lg = nil
			err = fmt.Errorf("the accounting data in the snapshot is inconsistent with it: %v", r)
		}
	}()

	s.migrate(e)
	lg = NewLedger(e)
	lg.movedSinceCheck = true // The flag is not saved, so assume that the thrash guard has a check due.
	for i, v := range e.Pools()[:len(s.Ledger.Pools)] {
		lg.pools[v.Name].restore(s.Ledger.Pools[i])
		lg.pools[v.Name].noteClock(e.Clock())
	}
	for _, saved := range s.Ledger.Entries {
		ent := lg.tasks[saved.Task]
		ent.since = saved.Since
		ent.earlier = saved.Earlier
		ent.reclaimedAt = saved.ReclaimedAt
		ent.shadow = saved.Shadow
		ent.parkedByUser = saved.ParkedByUser
	}
	for id, ent := range lg.tasks { // map order is irrelevant: the sums commute, and the pending list is sorted
		if ent.shadow.DynamicMilli > 0 {
			lg.pools[e.Task(id).Spec.Pool].shadow.add(id, &ent.shadow)
		}
	}
	return lg, nil
}

// PoolUsage is the usage history of a pool.
type PoolUsage struct {
	Pool     string
	Began    work.Time // when accounting started
	KeptFrom int       // the first day that is retained; 0 if all are
	Total    []Day     // all tenants together, oldest first
	Tenants  []TenantUsage
}

// TenantUsage is the usage history of one tenant in a pool.
type TenantUsage struct {
	Tenant string
	Days   []Day
	Kinds  map[string][]Day // by GPU model, or UnknownKind; their GPU time adds up to that of Days
	Teams  map[string][]Day // likewise by the team that it was in, which is "" for none
}

// Days returns a copy of the usage from day from to day to, inclusive, as of the engine's last Step. Pools are in
// the engine's order, and tenants are sorted by name.
func (lg *Ledger) Days(from, to int) (out []PoolUsage) {
	now := lg.e.Now()
	first := max(from, DayOf(now)-RetentionDays+1) // Inactive accounts may still hold expired days.
	daysInRange := func(a *Account) []Day {
		return slices.DeleteFunc(a.daysAsOf(now), func(d Day) bool { return d.Day < first || d.Day > to })
	}
	for _, v := range lg.e.Pools() {
		p := lg.pools[v.Name]
		usage := PoolUsage{Pool: v.Name, Began: p.Began, Total: daysInRange(&p.Total)}
		if kept := max(p.keptFrom, DayOf(now)-RetentionDays+1); kept > DayOf(p.Began) {
			usage.KeptFrom = kept
		}
		for _, name := range slices.Sorted(maps.Keys(p.Tenants)) {
			if days := daysInRange(p.Tenants[name]); len(days) > 0 {
				a := p.Tenants[name]
				usage.Tenants = append(usage.Tenants, TenantUsage{name, days, a.daysByKind(days, daysInRange), a.teams.divide(days)})
			}
		}
		out = append(out, usage)
	}
	return out
}
