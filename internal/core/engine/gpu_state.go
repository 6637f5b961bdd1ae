package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// GPUState says in one word who can use a GPU. Every view reads it, so that they agree.
type GPUState string

// The states of a GPU.
const (
	GPUUnusable    GPUState = "unusable" // it gets no new tasks, because of its health or its host
	GPUFree        GPUState = "free"
	GPUKept        GPUState = "kept" // it is empty, but not for everyone; see KeptFor
	GPULent        GPUState = "lent" // a task has borrowed it from the models' floor
	GPUReclaimable GPUState = "reclaimable"
	GPUAllocated   GPUState = "allocated"
)

// KeptFor says what a GPU is kept for. One of Floor, BookedBy, Task and Reserve is set.
type KeptFor struct {
	Floor    *work.Floor
	BookedBy string
	Task     *Task     // has a reservation, or is parked
	Reserve  bool      // it is part of the pool's latency reserve
	From     work.Time // of a booking that has not begun
	Until    work.Time // 0 if unknown, or if only an admin ends it
	Lendable bool      // tasks that agreed to be preempted may borrow it now
	IsOpen   bool      // jobs may use it if their tenants have used no more than Task's; see cycle/reserve_after.go

	ForMaintenance bool // the booking has all GPUs of its pool
}

// GPUStates is a view of the GPUs that is valid until the next Step.
type GPUStates struct {
	e      *Engine
	claims map[int]*KeptFor
}

// GPUStates may walk all GPUs, so take one for a whole view.
func (e *Engine) GPUStates() GPUStates {
	claims := e.claimsOfLenders()
	for _, p := range e.pools.All {
		for _, r := range p.Reservations {
			if e.env.IsOpenToAll(r) {
				continue
			}
			until := e.ExpectedStart(r)
			for _, g := range state.GPUsOf(r.Parts) {
				claims[g] = &KeptFor{Task: e.env.Tasks[r.Task], Until: until, IsOpen: e.env.StaysOpen(r)}
			}
		}
		pinned := e.placer.HeldByPins(p)
		for i, g := range e.placer.FloorGPUs(p) {
			claims[g] = &KeptFor{Floor: p.Floor, Lendable: i >= max(p.Floor.Needed, pinned)}
			if !e.pools.FloorIsGuaranteed() && i >= pinned {
				claims[g].Until = p.Floor.Until
			}
		}
	}
	for _, b := range e.placer.Bookings.All() {
		if b.From <= e.env.Now && e.env.Now < b.To {
			for _, g := range e.placer.Bookings.KeptGPUs(b) {
				claims[g] = &KeptFor{BookedBy: b.Tenant, ForMaintenance: b.All, Until: b.To}
			}
		}
	}
	states := GPUStates{e, claims}
	for _, p := range e.pools.All {
		if p.LatencyReserveGPUs > 0 {
			states.keepLatencyReserve(e.plainTask(p, ""))
		}
	}
	return states
}

// keepLatencyReserve marks the free GPUs beyond those that plain jobs could take. The reserve is only an amount, so the
// last ones stand for it.
func (s GPUStates) keepLatencyReserve(plain *Task) {
	defer s.e.env.LiftOpenReservations(plain)()
	takenMilli := 0
	for _, g := range s.e.env.SuitableGPUs(plain.Pool, plain.Request()) {
		if state, _ := s.Of(g.Number); state != GPUFree {
			continue
		}
		takenMilli += 1000
		if s.e.env.OverLatencyReserve(plain, takenMilli) {
			s.claims[g.Number] = &KeptFor{Reserve: true}
		}
	}
}

// plainTask is a job for one GPU as a tenant would submit it, before it gets its pool's default kind and time limit. Views
// describe what it could have. The tenant may be empty.
func (e *Engine) plainTask(p *state.Pool, tenant string) *Task {
	s := &work.Spec{Tenant: tenant, Pool: p.Name, Priority: work.Normal, Class: work.Training, Request: work.Request{GPUs: 1}}
	if tenant == "" && len(p.Elastic.Exempt) > 0 { // The pool's idle action does not apply to everyone.
		s.OnIdle = work.IdleKeep
	}
	return &Task{ID: e.LastTask() + 1, Spec: s, State: work.Queued, Pool: p, QueueState: state.QueueState{QueuedAt: e.env.Now}}
}

// claimsOfLenders returns the claims of parked tasks and of coming bookings on the GPUs that they keep from a plain job.
func (e *Engine) claimsOfLenders() map[int]*KeptFor {
	claims := map[int]*KeptFor{}
	for _, p := range e.pools.All {
		if !p.HasKindLimits() {
			e.addClaims(claims, p, nil)
			continue
		}
		for _, kind := range e.env.Cluster.Kinds(p.Name) { // A job's time limit then depends on the GPU that it asks for.
			e.addClaims(claims, p, []string{kind})
		}
	}
	return claims
}

// addClaims is claimsOfLenders for some kinds of a pool's GPUs, or for all if none is named.
func (e *Engine) addClaims(claims map[int]*KeptFor, p *state.Pool, kinds []string) {
	plain := e.plainTask(p, "")
	plain.Spec.Request.Models = kinds
	plain.Spec.MaxRuntime = p.DefaultRun(plain.Spec)
	for _, x := range e.placer.Exclusions(plain) {
		for _, g := range x.GPUs {
			switch device := e.env.GPUAt(g); {
			case e.env.HostAt(device.Host).Pool != p.Name, kinds != nil && !slices.Contains(kinds, device.Model):
			case x.By == filter.ByBooking:
				claims[g] = e.claimOfNextBooking(plain, g)
			case x.By == filter.ByParkedTask:
				lender := e.placer.Claimant(g, plain)
				claims[g] = &KeptFor{Task: lender, Until: e.placer.ClaimEnd(lender), Lendable: true}
			}
		}
	}
}

func (e *Engine) claimOfNextBooking(t *Task, g int) (next *KeptFor) {
	for _, b := range e.bookings.All() {
		keepsGPU := slices.Contains(e.bookings.KeptGPUs(b), g) && !e.placer.MayUseBooked(t, b)
		if keepsGPU && (next == nil || b.From < next.From) {
			next = &KeptFor{BookedBy: b.Tenant, ForMaintenance: b.All, From: b.From, Until: b.To, Lendable: true}
		}
	}
	return next
}

// Of returns a GPU's state, and its claim if it is kept, lent, or used by models within their floor.
func (s GPUStates) Of(n int) (GPUState, *KeptFor) {
	g, claim := s.e.env.GPUAt(n), s.claims[n]
	onFloor := func(is func(*Lease) bool) bool {
		return claim != nil && claim.Floor != nil && slices.ContainsFunc(s.e.env.LeasesOnGPU(n), is)
	}
	switch h := s.e.env.HostAt(g.Host); {
	case !h.Up || h.Cordoned || g.Health != gpu.HealthOK:
		return GPUUnusable, nil
	case g.IsUnallocated() && claim == nil:
		return GPUFree, nil
	case g.IsUnallocated():
		return GPUKept, claim
	case s.e.Reclaimable(n):
		return GPUReclaimable, nil
	case onFloor(func(l *Lease) bool { return l.OwningTask.Loan == state.FloorLoan }):
		return GPULent, claim
	case onFloor(func(l *Lease) bool { return l.OwningTask.IsModelWorker() }):
		return GPUAllocated, claim
	}
	return GPUAllocated, nil
}
