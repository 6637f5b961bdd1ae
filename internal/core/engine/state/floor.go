package state

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// FloorSet records what the models of a pool need.
type FloorSet struct {
	Pool  string      `json:"pool"`
	Floor *work.Floor `json:"floor,omitempty"` // nil if the pool has no models
}

// Kind names the fact in the journal and in the event stream.
func (FloorSet) Kind() string { return "pool.floor" }

// Loan says whose GPUs a task was told at its start that it borrows.
type Loan string

// These are the kinds of loan.
const (
	FloorLoan Loan = "floor"
	QuotaLoan Loan = "quota" // another tenant's guaranteed quota

	// ExcessLoan is GPUs beyond the task's own tenant's guarantee, which no other tenant could claim at its start.
	ExcessLoan Loan = "excess"
)

// HasFloor reports whether a pool has models, and no admin has turned their floor off.
func (ps *PoolStore) HasFloor(p *Pool) bool {
	return p.Floor != nil && ps.Quota.InForce(work.ModelsTenant) != nil && !ps.Quota.InForce(work.ModelsTenant).ZeroGuarantee
}

// FloorIsGuaranteed reports whether an admin has guaranteed GPUs to the models.
func (ps *PoolStore) FloorIsGuaranteed() bool { return ps.Quota.Guarantee(work.ModelsTenant) > 0 }

// FloorSize is the number of GPUs in a pool's floor, with some more for a successor.
func (ps *PoolStore) FloorSize(p *Pool, successorGPUs int) int {
	if !ps.HasFloor(p) {
		return p.Floor.PinnedGPUs
	}
	capacity, _, _ := ps.Cluster.Capacity(p.Name)
	size := min(p.Floor.GPUs, max(capacity/1000-1, p.Floor.Request.GPUs, 1))
	if left := (ps.Quota.Guarantee(work.ModelsTenant) + 999) / 1000; left > 0 {
		// A guarantee spans all pools. Each gets what its models need, and the first gets what is left.
		var first *Pool
		for _, o := range slices.Backward(ps.All) {
			if o.Floor != nil {
				share := min(o.Floor.GPUs, left)
				first, left = o, left-share
				if o == p {
					size = share
				}
			}
		}
		if p == first {
			size += left
		}
	}
	size = max(size, p.Floor.PinnedGPUs) + successorGPUs
	if limit := ps.Quota.LimitMilli(work.ModelsTenant); limit > 0 {
		size = min(size, (limit+999)/1000)
	}
	return size
}

// WithinFloor reports whether a queued task is a model worker that the floor has room for.
func (ps *PoolStore) WithinFloor(t *Task) bool {
	if ps.inheritsGPUs(t) {
		return true
	}
	if !t.IsModelWorker() || !ps.HasFloor(t.Pool) {
		return false
	}
	successorGPUs := t.Pool.Floor.SuccessorGPUs
	if max(t.Spec.Request.GPUs, 1) < successorGPUs { // It would take a part of a wider worker's place.
		successorGPUs = 0
	}
	return ps.workerMilliWith(t) <= 1000*ps.FloorSize(t.Pool, successorGPUs)
}

// AboveFloor reports whether a queued task is a model worker that gets only GPUs which no other task wants.
func (ps *PoolStore) AboveFloor(t *Task) bool {
	return t.IsModelWorker() && ps.HasFloor(t.Pool) && !t.Spec.Request.NeedsNoGPU() && !ps.WithinFloor(t) && !ps.WithinGuarantee(t)
}

// SuitableGPUs lists the GPUs of a pool on which the request could run, free or not.
func (en *Env) SuitableGPUs(p *Pool, r work.Request) []*placement.GPU {
	models := en.Cluster.CandidateModels(p.Name, r)
	return slices.DeleteFunc(slices.Clone(en.Cluster.GPUs), func(g *placement.GPU) bool {
		return g.Removed() || en.HostAt(g.Host).Pool != p.Name || !slices.Contains(models, en.Cluster.ModelOf(g.Number)) ||
			!en.Cluster.AllowsHost(&r, en.HostAt(g.Host)) || len(r.Indexes) > 0 && !slices.Contains(r.Indexes, en.Cluster.IndexOf(g.Number))
	})
}

// InService reports whether a GPU is in service, on a host that is up.
func (en *Env) InService(g *placement.GPU) bool {
	return !g.Health.OutOfService() && en.HostAt(g.Host).Up
}

// Party is what placement needs to know to let models and their owner's jobs share a GPU.
func (t *Task) Party() placement.Party {
	switch {
	case t.IsModelWorker():
		return placement.ModelWorker
	case t.Spec.ByOwner:
		return placement.OwnersJob
	}
	return placement.Stranger
}

// WantsOneGPUForModels reports whether the task is a model worker of one whole GPU.
func (t *Task) WantsOneGPUForModels() bool { return t.IsModelWorker() && t.Spec.Request.GPUs == 1 }

// SharedBetweenTenants reports whether a share's GPU serves several tenants, who must not meet in one MPS server.
func (en *Env) SharedBetweenTenants(s work.Slice) bool {
	held := en.GPUAt(s.GPU).Allocations
	return s.IsShared() && slices.ContainsFunc(held, func(a placement.Allocation) bool { return a.Tenant != held[0].Tenant })
}

// ShareOn returns what all members of a request would take of a GPU, if they can have it without MIG.
func (en *Env) ShareOn(g int, r work.Request) (work.Share, bool) {
	if !r.IsFractional() {
		return work.Share{}, false
	}
	for _, fit := range r.FractionalFits(en.Cluster.Geometry(g).Model) {
		if n := r.MemberCount(); fit.Profile < 0 {
			return work.Share{Milli: n * fit.Milli, MemMiB: int64(n) * fit.Share.MemMiB}, n*fit.Milli < 1000
		}
	}
	return work.Share{}, false
}

// RestOf returns what the tasks on a GPU, apart from a worker, would leave of it beside one more share.
// Placement admits a share by the larger of its compute and its memory, so that is what each takes.
func (en *Env) RestOf(g *placement.GPU, worker *Task, more work.Share) work.Slice {
	totalMiB := max(en.Cluster.Geometry(g.Number).Model.MemoryMiB, 1)
	size := func(s work.Share) int { return max(s.Milli, int((1000*s.MemMiB+totalMiB-1)/totalMiB)) }
	rest := work.Share{Milli: 1000 - size(more)}
	for _, a := range g.Allocations {
		if a.Task != worker.ID && a.Slice.IsShared() {
			rest.Milli -= size(*a.Slice.Share)
		}
	}
	rest.MemMiB = totalMiB * int64(rest.Milli) / 1000
	if rest.Milli == 1000 {
		return work.Slice{GPU: g.Number, Mode: gpu.ModeWhole, Milli: 1000}
	}
	return work.Slice{GPU: g.Number, Mode: gpu.ModeShared, Milli: rest.Milli, Share: &rest}
}

// GuaranteeDueAt is the latest time at which a task within its guaranteed quota preempts.
func (t *Task) GuaranteeDueAt() work.Time { return t.QueuedAt.Add(t.Pool.MinRuntime) }

// Wishes counts a pool's queued model workers that are above the floor.
func (ps *PoolStore) Wishes(p *Pool) (n int) {
	if p.Floor != nil {
		for subQueue := range p.Queue.AllSubQueues() { // map order is irrelevant: it only counts
			if ps.AboveFloor(ps.Tasks[subQueue.First().ID]) {
				n += subQueue.Len()
			}
		}
	}
	return n
}
