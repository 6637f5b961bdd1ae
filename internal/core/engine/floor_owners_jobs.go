package engine

import (
	"slices"
	"sort"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// An owner's fractional job shares a GPU with the models (placement.Party). A model worker that asked for one GPU holds
// whatever such jobs leave of it: it starts on that rest, shrinks in place for another job, and grows back. Its engines
// keep running. If they hold the memory that a job needs, the worker is drained as for any other task.

func (t *Task) party() placement.Party {
	switch {
	case t.IsModelWorker():
		return placement.ModelWorker
	case t.Spec.ByOwner:
		return placement.OwnersJob
	}
	return placement.Stranger
}

func (t *Task) wantsOneGPUForModels() bool { return t.IsModelWorker() && t.Spec.Request.GPUs == 1 }

// sharedBetweenTenants reports whether a share's GPU serves several tenants, who must not meet in one MPS server.
func (en *env) sharedBetweenTenants(s work.Slice) bool {
	held := en.gpuAt(s.GPU).Allocations
	return s.IsShared() && slices.ContainsFunc(held, func(a placement.Allocation) bool { return a.Tenant != held[0].Tenant })
}

// shareOn returns what all members of a request would take of a GPU, if they can have it without MIG.
func (en *env) shareOn(g int, r work.Request) (work.Share, bool) {
	if !r.IsFractional() {
		return work.Share{}, false
	}
	for _, fit := range r.FractionalFits(en.cluster.Geometry(g).Model) {
		if n := r.MemberCount(); fit.Profile < 0 {
			return work.Share{Milli: n * fit.Milli, MemMiB: int64(n) * fit.Share.MemMiB}, n*fit.Milli < 1000
		}
	}
	return work.Share{}, false
}

// couldShareFloor reports whether a request is small enough to share a GPU with a pool's models, trust aside.
func (pl *placer) couldShareFloor(p *pool, r work.Request) bool {
	return !p.RunsPods() && p.Floor.Request.GPUs <= 1 && slices.ContainsFunc(pl.floorGPUs(p), func(g int) bool {
		_, ok := pl.shareOn(g, r)
		return ok
	})
}

// sparingModels lets an owner's job that chose no isolation do without MIG, if it can run only on a GPU that a model
// worker holds. Partitioning that GPU would end every engine on it.
func (pl *placer) sparingModels(p *pool, s *work.Spec) *work.Spec {
	r := p.effectiveRequest(s, s.Request)
	if !s.ByOwner || p.Floor == nil || !r.IsFractional() || r.Isolation != work.IsolationDefault || pl.couldShareFloor(p, r) {
		return s
	}
	needsFloor := pl.floorBeside(p, r, false /* onlyUsable */) < len(pl.floorGPUs(p))
	hasWorker := slices.ContainsFunc(pl.modelWorkers(p), func(l *Lease) bool { return l.task.wantsOneGPUForModels() })
	r.Isolation = work.IsolationAny
	if !needsFloor || !hasWorker || !pl.couldShareFloor(p, r) {
		return s
	}
	relaxed := *s
	relaxed.Request.Isolation = r.Isolation
	return &relaxed
}

// describeJoiningModels is describeOversized for an owner's job. quiet says for how long the models must be idle.
func describeJoiningModels(t *Task, quiet string) string {
	const shares = "it shares its GPU with the models, and those that fit beside it keep answering"
	switch {
	case !t.IsQueued():
		return shares
	case t.pool.Floor.PinnedGPUs > 0:
		return shares + "; if a pinned model holds the memory that it needs, it waits until that is unpinned"
	}
	return shares + "; if their engines hold the memory that it needs, they restart once they are idle " + quiet
}

// whyAwaitsModels explains the wait of an owner's job for which a worker could shrink. Otherwise it returns the zero Reason.
func (pl *placer) whyAwaitsModels(t *Task) work.Reason {
	if !t.subQueueKey.MayJoinModels || t.pool.Floor == nil {
		return work.Reason{}
	}
	for _, l := range pl.modelWorkers(t.pool) {
		if !pl.mayResizeWorker(l.task) {
			continue
		}
		if _, ok := pl.shrunkFor(t, l.task); ok {
			return work.WaitGPUs.Reasonf("needs %s, and starts beside the models as soon as they have that much memory to spare", t.request())
		}
	}
	return work.Reason{}
}

// restOf returns what the tasks on a GPU, apart from a worker, would leave of it beside one more share.
// Placement admits a share by the larger of its compute and its memory, so that is what each takes.
func (en *env) restOf(g *placement.GPU, worker *Task, more work.Share) work.Slice {
	totalMiB := max(en.cluster.Geometry(g.Number).Model.MemoryMiB, 1)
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

// restBesideOwner returns the largest rest of a GPU with an owner's jobs that a queued worker may have, or nil.
func (pl *placer) restBesideOwner(t *Task) (best []work.Part) {
	p := t.pool
	if !t.wantsOneGPUForModels() || p.RunsPods() || p.workerMilli > 0 && !pl.pools.withinFloor(t) {
		return nil
	}
	isOther := func(a placement.Allocation) bool { return a.Party != placement.OwnersJob }
	leastMiB := max(t.Spec.Request.BesideMiB, t.Spec.Request.GPUMemMiB, 1)
	for _, g := range pl.cluster.GPUs {
		if g.Mode != gpu.ModeShared || slices.ContainsFunc(g.Allocations, isOther) {
			continue
		}
		rest := pl.restOf(g, t, work.Share{}).Share
		if rest == nil || rest.Milli <= 0 || rest.MemMiB < leastMiB {
			continue
		}
		q := pl.query(t)
		q.Request.GPUs = 0
		q.Request.Indexes = nil // find hides the GPUs that these rule out.
		q.Request.Isolation = work.IsolationShared
		q.Request.Milli, q.Request.GPUMemMiB = rest.Milli, rest.MemMiB
		if parts := pl.findAmong(t, q, func(n int) bool { return n == g.Number }); parts != nil {
			best = parts
			leastMiB = rest.MemMiB + 1
		}
	}
	return best
}

// placeBesideOwner reports whether it has started a model worker on what an owner's jobs leave of a GPU.
func (sc *scheduler) placeBesideOwner(t *Task) bool {
	if !t.IsQueued() {
		return false
	}
	parts := sc.placer.restBesideOwner(t)
	if parts != nil {
		sc.lifecycle.place(t, Placed{Parts: parts, Loan: sc.placer.loanFor(t, parts)})
	}
	return parts != nil
}

// ResizeWorker is the event by which a model worker gives spare memory to an owner's queued job, or takes back what
// such jobs have left. It does nothing if neither is possible.
type ResizeWorker struct {
	Worker work.TaskID
	Spare  work.SpareMemory
}

func (ev ResizeWorker) apply(e *Engine) {
	if to, why := e.placer.nextWorkerSize(ev); why.Code != "" {
		e.lifecycle.resizeInPlace(e.env.tasks[ev.Worker], []work.Slice{to}, why)
	}
}

// ResizesWorker reports whether the event would resize its worker, or a resize of that is under way.
func (e *Engine) ResizesWorker(ev ResizeWorker) bool {
	if t := e.env.tasks[ev.Worker]; t != nil && t.hasOpenLease() && t.lease.Parts[0].ResizeTo != nil {
		return true
	}
	_, why := e.placer.nextWorkerSize(ev)
	return why.Code != ""
}

// nextWorkerSize returns the slice that a worker should have instead of its own. The reason is zero if there is none.
func (pl *placer) nextWorkerSize(ev ResizeWorker) (work.Slice, work.Reason) {
	worker := pl.tasks[ev.Worker]
	if worker == nil || !pl.mayResizeWorker(worker) {
		return work.Slice{}, work.Reason{}
	}
	held, _ := worker.onlySlice()
	g := pl.gpuAt(held.GPU)
	if all := pl.restOf(g, worker, work.Share{}); all.Milli > held.Milli && pl.mayGrow(worker, all.Milli-held.Milli) {
		return all, work.Resized.Reasonf("a job has left its GPU")
	}
	for _, t := range pl.queuedOwnersJobs(worker.pool) {
		rest, ok := pl.shrunkFor(t, worker)
		lostMiB := pl.cluster.Geometry(g.Number).Model.MemoryMiB * int64(held.Milli-rest.Milli) / 1000
		if ok && lostMiB <= pl.spareMiBFor(t, g.Number, ev.Spare) {
			return rest, work.Resized.Reasonf("task %d runs beside the models", t.ID)
		}
	}
	return work.Slice{}, work.Reason{}
}

func (pl *placer) mayResizeWorker(t *Task) bool {
	held, ok := t.onlySlice()
	if !ok || !t.wantsOneGPUForModels() || t.pool.RunsPods() || !t.lease.runningSteadily() {
		return false
	}
	backsOff := t.FailedMoves > 0 && pl.now < t.LastMovedAt.Add(t.cooldown())
	return !backsOff && t.pool.Floor != nil && pl.inService(pl.gpuAt(held.GPU))
}

// queuedOwnersJobs lists the first task of each sub-queue that may share a GPU with the models, by rank.
func (pl *placer) queuedOwnersJobs(p *pool) (jobs []*Task) {
	for subQueue := range p.queue.AllSubQueues() { // map order is irrelevant: sorted below
		if t := pl.tasks[subQueue.First().ID]; t.subQueueKey.MayJoinModels {
			jobs = append(jobs, t)
		}
	}
	sort.Slice(jobs, func(i, j int) bool { return pl.pools.ranksBefore(jobs[i], jobs[j]) })
	return jobs
}

// spareMiBFor is how much of a worker's GPU a job may take. It may shut cold models out only if it could have the worker
// drained instead.
func (pl *placer) spareMiBFor(t *Task, g int, spare work.SpareMemory) int64 {
	if slices.Contains(pl.keptFrom(t, t.pool), g) || t.pool.Floor.InUse && pl.awaitsQuiet(t) {
		return spare.MiB
	}
	return max(spare.MiB, spare.IdleMiB)
}

// shrunkFor returns what a worker would keep beside a queued task, and whether that would then start.
func (pl *placer) shrunkFor(t, worker *Task) (work.Slice, bool) {
	held, _ := worker.onlySlice()
	share, ok := pl.shareOn(held.GPU, t.request())
	rest := pl.restOf(pl.gpuAt(held.GPU), worker, share)
	return rest, ok && 0 < rest.Milli && rest.Milli < held.Milli && pl.startsBeside(t, worker, rest)
}

// startsBeside reports whether a queued task would start if a worker kept only rest.
func (pl *placer) startsBeside(t, worker *Task, rest work.Slice) bool {
	if own := t.Reservation(); own != nil && own.preempts() || pl.now < pl.backoffUntil(t) {
		return false
	}
	if pl.whyBlocked(t).Code != "" || pl.blockedByLatencyReserve(t) {
		return false
	}
	defer pl.suspendOwnReservation(t)()
	overLimit, _ := pl.overLimitGPUs(t)
	otherFloorGPUs := without(pl.forbiddenFloorGPUs(t), rest.GPU)
	defer pl.hideFromPlacement(slices.Concat(overLimit, pl.bookedGPUs(t), pl.forbiddenLentGPUs(t), otherFloorGPUs))()

	part := worker.lease.Parts[0].Part
	trial := pl.cluster.Try()
	defer trial.Undo()
	trial.Free(worker.lease.owner(0), part)
	part.Slices = []work.Slice{rest}
	trial.Take(worker.lease.holder(0), part)
	parts := pl.cluster.Find(pl.query(t))
	return slices.Contains(gpusOf(parts), rest.GPU) && pl.whyPlacementForbidden(t, parts).Code == ""
}
