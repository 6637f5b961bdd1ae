package accounting

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// shadow estimates the GPUs that a pool in static or shadow (dry-run) mode would need in dynamic mode, where idle tasks
// are parked (suspended) and their GPUs lent. A task counts at its requested size, except while it would be parked.
//
// A simulated park begins once the task has been idle for as long as a park and a wake take together, and frees the
// GPUs after the time to suspend it. A simulated wake is instant, so the time to resume delays the next park instead.
//
// Static pools keep the estimate too. It is cheap, and shows the savings before any mode is changed.
//
// Each task is in one of three simulated states, which decides the current totals of the Tally that it adds to:
//
//	active  ParkAt is 0              AllocatedMilli, DynamicMilli, BusyMilli
//	idle    ParkAt is in the future  AllocatedMilli, DynamicMilli
//	parked  ParkAt has passed        AllocatedMilli
type shadow struct {
	Tally
	pending []pendingPark // sorted by time
}

// shadowUsage is a task's contribution to the shadow estimate.
type shadowUsage struct {
	DynamicMilli   int       `json:"milli,omitempty"` // milli-GPUs in dynamic mode; 0 if the task is not counted
	AllocatedMilli int       `json:"held,omitempty"`
	ParkAt         work.Time `json:"until,omitempty"` // when it would be parked; 0 unless it is idle
	WasParked      bool      `json:"woken,omitempty"` // it would have been parked during its last idle period
}

// pendingPark is an idle task that would be parked at a future time.
type pendingPark struct {
	at    work.Time
	task  work.TaskID
	usage *shadowUsage
}

func (p pendingPark) compare(b pendingPark) int {
	return cmp.Or(cmp.Compare(p.at, b.at), cmp.Compare(p.task, b.task))
}

// updateShadow updates a task's contribution to its pool's shadow estimate.
func (lg *Ledger) updateShadow(t *engine.Task, p *pool, ent *entry) {
	shouldCount := t.Lease() != nil && !t.IsParked() && p.mode != work.Dynamic
	if !shouldCount && ent.shadow.DynamicMilli == 0 { // The task stays out of the estimate.
		return
	}

	s, now := &p.shadow, lg.e.Now()
	s.advance(now)
	switch alreadyCounted := ent.shadow.DynamicMilli > 0; {
	case !shouldCount: // The task leaves the estimate.
		s.remove(t.ID, &ent.shadow)
		return
	case !alreadyCounted: // The task enters the estimate.
		milli := lg.e.MilliIfDynamic(t)
		if milli == 0 { // The task requests no GPU.
			return
		}
		ent.shadow = shadowUsage{DynamicMilli: milli}
		for _, part := range t.Lease().Parts {
			ent.shadow.AllocatedMilli += part.Milli()
		}
		s.add(t.ID, &ent.shadow)
	}

	// Update its simulated state. A task that could not be parked counts as active.
	idle := t.IsIdle() && t.ParkableIfDynamic()
	switch {
	case !idle && ent.shadow.ParkAt == 0: // It stays active.
	case idle && s.isParked(&ent.shadow): // It stays parked.
	case !idle:
		s.markActive(t.ID, &ent.shadow, t.Utilisation.Kind != elastic.Unknown /* measured */)
	default:
		cost := lg.e.ParkCost(t)
		// Utilisation.Since is when the task became idle, and cost.Total is the time of a park and a wake.
		parkAt := t.Utilisation.Since.Add(cost.Total() + cost.Suspend)
		if ent.shadow.WasParked {
			parkAt = parkAt.Add(cost.Resume)
		}
		s.markIdle(t.ID, &ent.shadow, max(parkAt, now+1)) // The park must be in the future, so that advance applies it.
	}
}

// advance accrues the estimate up to now, and applies the parks that fall due.
func (s *shadow) advance(now work.Time) {
	n := 0
	for ; n < len(s.pending) && s.pending[n].at <= now; n++ {
		park := s.pending[n]
		s.Tally.accrue(park.at)
		s.DynamicMilli -= park.usage.DynamicMilli
		s.Parks++
	}
	s.pending = slices.Delete(s.pending, 0, n)
	s.Tally.accrue(now)
}

// isParked reports whether the task would be parked at s.At.
func (s *shadow) isParked(u *shadowUsage) bool { return u.ParkAt != 0 && u.ParkAt <= s.At }

// add adds a task that was just placed, or restored from a snapshot.
func (s *shadow) add(id work.TaskID, u *shadowUsage) {
	s.AllocatedMilli += u.AllocatedMilli
	if u.ParkAt == 0 {
		s.BusyMilli += u.DynamicMilli
	}
	if !s.isParked(u) {
		s.DynamicMilli += u.DynamicMilli
		if u.ParkAt != 0 {
			s.schedulePark(id, u)
		}
	}
}

// remove removes a task from the estimate.
func (s *shadow) remove(id work.TaskID, u *shadowUsage) {
	s.AllocatedMilli -= u.AllocatedMilli
	if !s.isParked(u) {
		s.DynamicMilli -= u.DynamicMilli
	}
	if u.ParkAt == 0 {
		s.BusyMilli -= u.DynamicMilli
	}
	s.cancelPark(id, u)
	*u = shadowUsage{}
}

// markIdle schedules an idle task's park.
func (s *shadow) markIdle(id work.TaskID, u *shadowUsage, parkAt work.Time) {
	if u.ParkAt == 0 {
		s.BusyMilli -= u.DynamicMilli
	}
	s.cancelPark(id, u)
	u.ParkAt = parkAt
	s.schedulePark(id, u)
}

// markActive marks a task as active. If it would have been parked, that counts as a wake only if its activity was
// measured.
func (s *shadow) markActive(id work.TaskID, u *shadowUsage, measured bool) {
	parked := s.isParked(u)
	s.cancelPark(id, u)
	s.BusyMilli += u.DynamicMilli
	u.ParkAt = 0
	u.WasParked = parked
	if parked {
		s.DynamicMilli += u.DynamicMilli
		if measured {
			s.recordWake()
		}
	}
}

func (s *shadow) schedulePark(id work.TaskID, u *shadowUsage) {
	park := pendingPark{u.ParkAt, id, u}
	i, _ := slices.BinarySearchFunc(s.pending, park, pendingPark.compare)
	s.pending = slices.Insert(s.pending, i, park)
}

func (s *shadow) cancelPark(id work.TaskID, u *shadowUsage) {
	if i, found := slices.BinarySearchFunc(s.pending, pendingPark{u.ParkAt, id, u}, pendingPark.compare); found {
		s.pending = slices.Delete(s.pending, i, i+1)
	}
}

// Shadow estimates a pool's needs in dynamic mode, since its mode or policy last changed.
type Shadow struct {
	Estimate
	Pool        string
	Mode        work.PoolMode // the effective mode
	WakeHitRate float64       // fraction of wakes that would find a free GPU in a pool of Estimate.GPUs
}

// Shadow returns the estimate for a pool. It fails if the pool is dynamic.
func (lg *Ledger) Shadow(name string) (Shadow, error) {
	p := lg.pools[name]
	switch {
	case p == nil:
		return Shadow{}, work.NotFoundf("pool %q not found", name)
	case p.mode == work.Dynamic:
		return Shadow{}, work.Conflictf("pool %s is dynamic: only static and shadow pools have an estimate", name)
	}
	now := lg.e.Now()
	s := shadow{Tally: p.shadow.Tally, pending: slices.Clone(p.shadow.pending)}
	s.advance(now)
	return Shadow{s.Estimate(now, lg.typicalHostSize(name)), name, p.mode, targetWakeHitRate}, nil
}

// typicalHostSize returns the host size, in GPUs, that accounts for the most GPUs of a pool.
func (lg *Ledger) typicalHostSize(pool string) int {
	gpusBySize := map[int]int{}
	best := 0
	for _, h := range lg.e.Hosts() {
		if n := len(h.GPUs); h.Pool == pool && n > 0 {
			gpusBySize[n] += n
			if gpusBySize[n] > gpusBySize[best] || gpusBySize[n] == gpusBySize[best] && n > best {
				best = n
			}
		}
	}
	return best
}
