package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// PoolStore owns the pools: their configuration, modes (whether GPUs are sliced), queues, reservations, and the lists of
// idle and resizable tasks. A Step is the engine's handling of one event, and a part is one gang member's resources.
type PoolStore struct {
	*Env
	Quota     *quota.Ledger
	Predictor *Predictor
	deadlines *Deadlines

	// These define the queue order. They are fields so that benchmark baselines can replace them
	// (baselines.go); New sets the defaults.
	FairShareClassOf func(usageRatio float64) int
	IgnoresHeldGPUs  bool
	GoesAhead        func(*Task, *Reservation) bool
	SortKeyOf        func(*Task) work.Time
	HeadStartOf      func(used, entitled, weight float64) work.Time

	ByName          map[string]*Pool
	All             []*Pool               // in order of creation
	throttled       map[*array]*Task      // arrays with a limit and queued tasks, each with one of its tasks
	ReleasedVictims worklist[work.TaskID] // victims whose preemptor no longer waits for them, in this Step
	TTLPending      worklist[*Task]       // tasks with a TTL that were enqueued in this Step
}

// Apply changes the pools as a fact says.
func (ps *PoolStore) Apply(f Fact) {
	switch f := f.(type) {
	case PoolSet:
		ps.applyPool(f.Pool)
	case ModeSet:
		ps.applyMode(f)
	case ReservationSet:
		ps.applyReservationSet(f)
	case UtilisationClassified:
		ps.setUtilisation(f)
	case FloorSet:
		p := ps.ByName[f.Pool]
		if (p.Floor == nil) != (f.Floor == nil) {
			defer ps.rebuildQueue(p) // Only a pool with a floor queues its borrowers apart.
		}
		p.Floor = f.Floor
	case ScaleOutRequested:
		ps.ByName[f.Pool].ScaleOutAt = ps.Now
	}
}

func (ps *PoolStore) applyPool(p work.Pool) {
	ps.Cluster.SetCrossTenantSharing(p.Name, p.CrossTenantTimeSlicing)
	if existing := ps.ByName[p.Name]; existing != nil {
		before := *existing
		defer ps.rebuildResizable(existing)
		if existing.Mode != p.Mode { // a newly configured mode ends the overrides
			existing.Override = ""
			existing.ModeHistory.Change = nil
			existing.TenantModes = nil
		}
		existing.Pool = p

		// Modes decide how requests are rounded, and the weight decides sort keys. If one changes, rebuild the queue.
		if before.ModeInForce() != existing.ModeInForce() ||
			before.CanPartition() != existing.CanPartition() ||
			len(before.TenantModes) != len(existing.TenantModes) ||
			before.WeightOfPriority() != existing.WeightOfPriority() {
			ps.rebuildQueue(existing)
		}
		ps.regroupQueue(existing)
		ps.deadlines.setPoolTimers(existing)
		return
	}

	ps.ByName[p.Name] = &Pool{Pool: p, Shares: ps.Quota.AddPool(p.Name), number: len(ps.All)}
	ps.All = append(ps.All, ps.ByName[p.Name])
}

// applyMode overrides the mode of a pool, or of one tenant in it. A pool-wide override clears the per-tenant ones.
// An empty f.Mode removes the override. Parked tasks (suspended, with their GPUs lent) stay parked.
func (ps *PoolStore) applyMode(f ModeSet) {
	p := ps.ByName[f.Pool]
	defer ps.rebuildQueue(p)
	if f.Tenant != "" {
		modes := map[string]work.PoolMode{}
		maps.Copy(modes, p.TenantModes)
		modes[f.Tenant] = f.Mode
		if f.Mode == "" {
			delete(modes, f.Tenant)
		}
		p.TenantModes = modes
		return
	}
	p.Override = f.Mode
	p.TenantModes = nil
	p.ModeHistory.Change = &ModeChange{ps.Now, f.By, f.Reason, f.Log}
	if f.By == ByThrashGuard { // The pool was thrashing, and has fallen back to static mode.
		p.ModeHistory.Fallbacks++
	}
}

// RefreshPrepartitioned updates the pools' lists of prepartitioned GPU models, which requests depend on.
func (ps *PoolStore) RefreshPrepartitioned() {
	for _, p := range ps.All {
		models := ps.Cluster.ExternallyPartitioned(p.Name)
		if slices.EqualFunc(models, p.Prepartitioned, func(a, b gpu.Model) bool { return a.Key == b.Key }) {
			continue
		}
		p.Prepartitioned = models
		// The list affects requests only if gpupool does not slice GPUs for them: on Kubernetes, or outside dynamic
		// mode. The empty tenant name selects the pool-wide mode, which TenantModes may override.
		if !p.SlicesGPUsFor("") || len(p.TenantModes) > 0 {
			ps.rebuildQueue(p)
		}
	}
}

// Configured lists the pools that the configuration names, in its order.
func (ps *PoolStore) Configured() (out []work.Pool) {
	for _, p := range ps.All {
		if p.ConfigPosition > 0 {
			out = append(out, p.Pool)
		}
	}
	slices.SortFunc(out, func(a, b work.Pool) int { return a.ConfigPosition - b.ConfigPosition })
	return out
}

// trustsTenants reports whether tenants may share GPUs without MIG in a host's pool.
func (ps *PoolStore) trustsTenants(host int) bool {
	p := ps.ByName[ps.HostAt(host).Pool]
	return p != nil && p.CrossTenantTimeSlicing
}

// Charge adds an allocation to the fair share and counters of its host's pool (sign 1), or removes it (-1).
func (ps *PoolStore) Charge(t *Task, part work.Part, sign int) {
	p := ps.ByName[ps.HostAt(part.Host).Pool]
	if p == nil {
		return
	}
	p.Shares.Refresh(ps.Now, t.Tenant())
	switch {
	case t.Pool != p: // t borrows a host of another pool.
		p.Borrowers += sign
		p.LentMilli += sign * part.Milli()
	case t.IsModelWorker():
		p.WorkerMilli += sign * part.Milli()
	case !t.Spec.Class.LatencySensitive():
		p.TrainingMilli += sign * part.Milli()
	}
}

// refund takes the time since a task's real end out of its tenant's past usage.
func (ps *PoolStore) refund(t *Task) {
	for _, part := range t.CurrentLease.Parts {
		h := ps.HostAt(part.Host)
		if p := ps.ByName[h.Pool]; p != nil && h.Up && t.EndReportedLate > 0 {
			p.Shares.Refund(ps.Now, t.Tenant(), part.Milli(), t.EndReportedLate)
		}
	}
}

// countWaiting counts a task that starts (sign 1) or stops (-1) waiting. Held, deferred and dependent tasks count too.
func (ps *PoolStore) countWaiting(t *Task, sign int) {
	t.Pool.Waiting += sign
	ps.countInArray(t, sign)
	t.Pool.Shares.AddWaiting(t.Tenant(), sign)
}

// countParked counts a task that is parked (sign 1), or no longer is (-1).
func (*PoolStore) countParked(t *Task, sign int) { t.Pool.Parked += sign }

// countRestart counts a restart for a resize or a move against the pool's hourly limit.
func (ps *PoolStore) countRestart(t *Task) {
	t.Pool.Restarts = appendLastHour(t.Pool.Restarts, ps.Now, 1)
}

// countInArray counts a task that starts (sign 1) or stops (-1) waiting in an array that has a concurrency limit.
func (ps *PoolStore) countInArray(t *Task, sign int) {
	a := ps.Arrays[t.Array]
	if a == nil || a.Limit == 0 {
		return
	}
	a.Waiting += sign
	ps.throttled[a] = t
	if a.Waiting == 0 {
		delete(ps.throttled, a)
	}
}

// countRunning counts a task that gains (sign 1) or loses (-1) its lease.
func (ps *PoolStore) countRunning(t *Task, sign int) {
	ps.Quota.AddUsage(t.Tenant(), quota.Usage{Running: sign, OnEnd: sign * t.onEndCount()})
	if a := ps.Arrays[t.Array]; a != nil {
		a.Running += sign
	}
}

// ThrottledTasks counts the queued tasks of a pool that are blocked by their array's concurrency limit, for one tenant
// and in total.
func (ps *PoolStore) ThrottledTasks(p *Pool, tenant string) (ofTenant, total int) {
	for a, t := range ps.throttled { // map order is irrelevant: it only counts
		if t.Pool != p {
			continue
		}
		n := max(a.Waiting-a.FreeSlots(), 0)
		total += n
		if t.Tenant() == tenant {
			ofTenant += n
		}
	}
	return ofTenant, total
}

// applyReservationSet replaces a task's reservation. If f has no parts, it only cancels the old one.
func (ps *PoolStore) applyReservationSet(f ReservationSet) {
	t := ps.Tasks[f.Task]
	ps.unreserve(t)
	if len(f.Parts) == 0 {
		return
	}

	if n := ps.QuotaVictims(f); n > 0 {
		t.Pool.Preemptions = appendLastHour(t.Pool.Preemptions, ps.Now, n)
	}
	if f.At == 0 { // It is not known when the GPUs will be free.
		f.At = Never
	}
	r := &Reservation{
		Task:           f.Task,
		CreatedAt:      ps.Now,
		At:             f.At,
		Parts:          f.Parts,
		ReclaimVictims: f.ReclaimVictims,
		OtherVictims:   f.OtherVictims,
		Uncertain:      f.Uncertain,
		Since:          f.Since,
		KeptMilli:      f.KeptMilli,
		ReviewAt:       f.ReviewAt,
		OpenUntil:      f.OpenUntil,
	}
	t.FirstSince = cmp.Or(t.FirstSince, r.Since)

	for _, p := range ps.All { // Suspend overlapping reservations, for journal replay. A live pass has done so already.
		for _, o := range p.Reservations {
			if o.Overlaps(r.Parts) {
				ps.SuspendReservation(o)
			}
		}
	}

	t.LegacyDue = max(t.LegacyDue, f.LegacyDue) // Only old journal formats set LegacyDue.
	turn := slices.IndexFunc(t.Pool.Reservations, func(o *Reservation) bool { return o.Task == f.Before })
	if turn < 0 {
		turn = len(t.Pool.Reservations)
	}
	t.Pool.Reservations = slices.Insert(t.Pool.Reservations, turn, r)
	ps.EnforceReservation(r)
	ps.deadlines.setReservationTimers(r)
}

// QuotaVictims counts the tasks that are preempted to reclaim quota. Borrowers from another pool do not count.
func (ps *PoolStore) QuotaVictims(f ReservationSet) (n int) {
	for _, id := range f.ReclaimVictims {
		if v := ps.Tasks[id]; v.CurrentLease != nil && !ps.Borrows(v.CurrentLease) {
			n++
		}
	}
	return n
}

func (ps *PoolStore) unreserve(t *Task) {
	r := t.Reservation()
	if r == nil {
		return
	}
	ps.ReleasedVictims.add(r.OtherVictims...)
	ps.ReleasedVictims.add(r.ReclaimVictims...)
	if r.Preempts() { // The tenant may now claim that quota elsewhere.
		ps.requestPassForTenant(t.Tenant())
	} else {
		ps.RestartPass(t.Pool)
	}
	// Without this charge, a tenant could drain the pool again and again, for tasks that never run, and stay first.
	if r.KeptMilli > 0 {
		t.Pool.Shares.ChargeKept(t.Tenant(), r.KeptMilli, r.CreatedAt, ps.Now)
	}
	if !t.MayExpire() { // The reservation suspended its TTL, which now starts again.
		t.TTL = TTLUse{}
	}
	ps.SuspendReservation(r)
	t.Pool.Reservations = Without(t.Pool.Reservations, r)
	ps.StartTTL(t)
}

// UnreserveHost drops the reservations on a host that moves to another pool.
func (ps *PoolStore) UnreserveHost(f HostPoolChanged) {
	for _, p := range ps.All {
		for _, r := range slices.Clone(p.Reservations) {
			if slices.ContainsFunc(r.Parts, func(x work.Part) bool { return x.Host == f.Host }) {
				ps.unreserve(ps.Tasks[r.Task])
			}
		}
	}
}

// PreemptorOf returns the task for which v is being preempted, if it is still waiting.
func (ps *PoolStore) PreemptorOf(v work.TaskID) *Task {
	for _, p := range ps.All {
		for _, r := range p.Reservations {
			if slices.Contains(r.OtherVictims, v) || slices.Contains(r.ReclaimVictims, v) {
				return ps.Tasks[r.Task]
			}
		}
	}
	return nil
}

// setUtilisation records how busy a task's GPUs are, and updates its pool's lists of idle and resizable tasks.
func (ps *PoolStore) setUtilisation(f UtilisationClassified) {
	t := ps.Tasks[f.Task]
	ps.clearUtilisation(t)
	t.Utilisation = f.Utilisation
	if f.Utilisation.Kind == elastic.Idle {
		t.Pool.Idle.set(t, true)
		ps.deadlines.setIdleTimers(t)
	}
	ps.UpdateResizable(t, t.IsRunning())
}

func (ps *PoolStore) clearUtilisation(t *Task) {
	t.Pool.Idle.set(t, false)
	t.Utilisation = elastic.Utilisation{}
	ps.UpdateResizable(t, t.IsRunning())
}

// clearUtilisationKeepMemory clears the measured usage of a task that is being parked. It keeps the GPU memory size,
// which is what gets copied to the host.
func (ps *PoolStore) clearUtilisationKeepMemory(t *Task) {
	mem := t.Utilisation.MemMiB
	ps.clearUtilisation(t)
	t.Utilisation.MemMiB = mem
}

// UpdateResizable keeps a task's membership in its pool's resizable list up to date.
func (ps *PoolStore) UpdateResizable(t *Task, running bool) {
	if t.Pool.Resizable.set(t, running && t.resizable()) {
		ps.deadlines.SetResizeTimer(t.Pool)
	}
}

func (ps *PoolStore) rebuildResizable(p *Pool) {
	p.Resizable = nil
	for _, t := range ps.Tasks { // map order is irrelevant: the set is kept sorted
		if t.Pool == p && t.IsRunning() {
			ps.UpdateResizable(t, true)
		}
	}
}

// RequestPass requests a full scheduling pass over a pool in this Step.
func (*PoolStore) RequestPass(p *Pool) { p.NeedsPass = true }

// RestartPass makes the pass that is running begin again with the first task.
func (*PoolStore) RestartPass(p *Pool) { p.PassRestarts++ }

// MarkScheduled notes that a pool's queue has been considered as it is now.
func (*PoolStore) MarkScheduled(p *Pool) { p.NeedsPass, p.Arrivals = false, p.Arrivals[:0] }

// requestPassForTenant requests a pass in every pool where a tenant's party waits, since quotas span pools.
func (ps *PoolStore) requestPassForTenant(name string) {
	for _, p := range ps.All {
		if p.Shares.PartyWaits(name) {
			ps.RequestPass(p)
		}
	}
}

// RequestPassInAllPools requests a pass in every pool.
func (ps *PoolStore) RequestPassInAllPools() {
	ps.Quota.InvalidateGuarantees()
	for _, p := range ps.All {
		ps.RequestPass(p)
	}
}

// Snapshot adds the pools to x.
func (ps *PoolStore) Snapshot(x *SmallState) {
	for _, p := range ps.All {
		x.Pools = append(x.Pools, p.Pool)
		x.Demand = append(x.Demand, ps.Cluster.Demand(p.Name))
		x.PoolStates = append(x.PoolStates, p.PoolState)
	}
}

// RestoreStates restores each pool's PoolState. Call it before restoring tasks, whose effective requests depend on the
// pool's modes.
func (ps *PoolStore) RestoreStates(s Snapshot) {
	for i, x := range s.PoolStates {
		ps.All[i].PoolState = x
	}
}

// Restore restores idle lists, fair-share accounts and reservations. Call it after restoring tasks and leases.
func (ps *PoolStore) Restore(s Snapshot) {
	for _, t := range s.Tasks {
		if t.IsIdle() {
			ps.setUtilisation(UtilisationClassified{t.ID, t.Utilisation})
		}
	}
	for _, a := range s.Accounts {
		ps.ByName[a.Pool].Shares.Restore(a)
	}
	for _, p := range ps.All {
		for _, r := range p.Reservations {
			t := ps.Tasks[r.Task]
			t.FirstSince = cmp.Or(t.FirstSince, r.Since) // Formats up to 10 have only the reservation's.
			ps.EnforceReservation(r)
			ps.deadlines.setReservationTimers(r)
		}
	}
}

// Check verifies that each reservation is enforced and belongs to a queued task, that no GPU is reserved twice, and
// that no array exceeds its limit.
func (ps *PoolStore) Check() error {
	reservedFor := map[int]work.TaskID{}
	for _, p := range ps.All {
		for _, r := range p.Reservations {
			t := ps.Tasks[r.Task]
			switch {
			case t == nil || !t.InQueue || t.Pool != p:
				return fmt.Errorf("pool %s keeps GPUs for task %d, which is not in its queue", p.Name, r.Task)
			case t.Reservation() != r || !r.InForce:
				return fmt.Errorf("task %d has two reservations, or one that is not in force", t.ID)
			}
			for _, g := range GPUsOf(r.Parts) {
				if o := reservedFor[g]; o != 0 {
					return fmt.Errorf("GPU %d is kept for tasks %d and %d", g, o, t.ID)
				}
				reservedFor[g] = t.ID
			}
		}
	}

	for id, a := range ps.Arrays { // map order is irrelevant: any violation may be reported
		if a.Limit > 0 && a.Running > a.Limit {
			return fmt.Errorf("%d tasks of array %d are running, its limit is %d", a.Running, id, a.Limit)
		}
	}
	return nil
}
