package filter

import (
	"slices"
	"sort"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// An owner's fractional job shares a GPU with the models (placement.Party). A model worker that asked for one GPU holds
// whatever such jobs leave of it: it starts on that rest, shrinks in place for another job, and grows back. Its engines
// keep running. If they hold the memory that a job needs, the worker is drained as for any other task.

// couldShareFloor reports whether a request is small enough to share a GPU with a pool's models, trust aside.
func (pl *Placer) couldShareFloor(p *state.Pool, r work.Request) bool {
	return !p.RunsPods() && p.Floor.Request.GPUs <= 1 && slices.ContainsFunc(pl.FloorGPUs(p), func(g int) bool {
		_, ok := pl.ShareOn(g, r)
		return ok
	})
}

// SparingModels lets an owner's job that chose no isolation do without MIG, if it can run only on a GPU that a model
// worker holds. Partitioning that GPU would end every engine on it.
func (pl *Placer) SparingModels(p *state.Pool, s *work.Spec) *work.Spec {
	r := p.EffectiveRequest(s, s.Request)
	if !s.ByOwner || p.Floor == nil || !r.IsFractional() || r.Isolation != work.IsolationDefault || pl.couldShareFloor(p, r) {
		return s
	}
	needsFloor := pl.FloorBeside(p, r, false /* onlyUsable */) < len(pl.FloorGPUs(p))
	hasWorker := slices.ContainsFunc(pl.ModelWorkers(p), func(l *state.Lease) bool { return l.OwningTask.WantsOneGPUForModels() })
	r.Isolation = work.IsolationAny
	if !needsFloor || !hasWorker || !pl.couldShareFloor(p, r) {
		return s
	}
	relaxed := *s
	relaxed.Request.Isolation = r.Isolation
	return &relaxed
}

// describeJoiningModels is DescribeOversized for an owner's job. quiet says for how long the models must be idle.
func describeJoiningModels(t *state.Task, quiet string) string {
	const shares = "it shares its GPU with the models, and those that fit beside it keep answering"
	switch {
	case !t.IsQueued():
		return shares
	case t.Pool.Floor.PinnedGPUs > 0:
		return shares + "; if a pinned model holds the memory that it needs, it waits until that is unpinned"
	}
	return shares + "; if their engines hold the memory that it needs, they restart once they are idle " + quiet
}

// WhyAwaitsModels explains the wait of an owner's job for which a worker could shrink. Otherwise it returns the zero Reason.
func (pl *Placer) WhyAwaitsModels(t *state.Task) work.Reason {
	if !t.SubQueueKey.MayJoinModels || t.Pool.Floor == nil {
		return work.Reason{}
	}
	for _, l := range pl.ModelWorkers(t.Pool) {
		if !pl.mayResizeWorker(l.OwningTask) {
			continue
		}
		if _, ok := pl.shrunkFor(t, l.OwningTask); ok {
			return work.WaitGPUs.Reasonf("needs %s, and starts beside the models as soon as they have that much memory to spare", t.Request())
		}
	}
	return work.Reason{}
}

// RestBesideOwner returns the largest rest of a GPU with an owner's jobs that a queued worker may have, or nil.
func (pl *Placer) RestBesideOwner(t *state.Task) (best []work.Part) {
	p := t.Pool
	if !t.WantsOneGPUForModels() || p.RunsPods() || p.WorkerMilli > 0 && !pl.Pools.WithinFloor(t) {
		return nil
	}
	isOther := func(a placement.Allocation) bool { return a.Party != placement.OwnersJob }
	leastMiB := max(t.Spec.Request.BesideMiB, t.Spec.Request.GPUMemMiB, 1)
	for _, g := range pl.Cluster.GPUs {
		if g.Mode != gpu.ModeShared || slices.ContainsFunc(g.Allocations, isOther) {
			continue
		}
		rest := pl.RestOf(g, t, work.Share{}).Share
		if rest == nil || rest.Milli <= 0 || rest.MemMiB < leastMiB {
			continue
		}
		q := pl.Query(t)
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

// ResizeWorker is the event by which a model worker gives spare memory to an owner's queued job, or takes back what
// such jobs have left. It does nothing if neither is possible.
type ResizeWorker struct {
	Worker work.TaskID
	Spare  work.SpareMemory
}

// NextWorkerSize returns the slice that a worker should have instead of its own. The reason is zero if there is none.
func (pl *Placer) NextWorkerSize(ev ResizeWorker) (work.Slice, work.Reason) {
	worker := pl.Tasks[ev.Worker]
	if worker == nil || !pl.mayResizeWorker(worker) {
		return work.Slice{}, work.Reason{}
	}
	held, _ := worker.OnlySlice()
	g := pl.GPUAt(held.GPU)
	if all := pl.RestOf(g, worker, work.Share{}); all.Milli > held.Milli && pl.MayGrow(worker, all.Milli-held.Milli) {
		return all, work.Resized.Reasonf("a job has left its GPU")
	}
	for _, t := range pl.queuedOwnersJobs(worker.Pool) {
		rest, ok := pl.shrunkFor(t, worker)
		lostMiB := pl.Cluster.Geometry(g.Number).Model.MemoryMiB * int64(held.Milli-rest.Milli) / 1000
		if ok && lostMiB <= pl.spareMiBFor(t, g.Number, ev.Spare) {
			return rest, work.Resized.Reasonf("task %d runs beside the models", t.ID)
		}
	}
	return work.Slice{}, work.Reason{}
}

func (pl *Placer) mayResizeWorker(t *state.Task) bool {
	held, ok := t.OnlySlice()
	if !ok || !t.WantsOneGPUForModels() || t.Pool.RunsPods() || !t.CurrentLease.RunningSteadily() {
		return false
	}
	backsOff := t.FailedMoves > 0 && pl.Now < t.LastMovedAt.Add(t.Cooldown())
	return !backsOff && t.Pool.Floor != nil && pl.InService(pl.GPUAt(held.GPU))
}

// queuedOwnersJobs lists the first task of each sub-queue that may share a GPU with the models, by rank.
func (pl *Placer) queuedOwnersJobs(p *state.Pool) (jobs []*state.Task) {
	for subQueue := range p.Queue.AllSubQueues() { // map order is irrelevant: sorted below
		if t := pl.Tasks[subQueue.First().ID]; t.SubQueueKey.MayJoinModels {
			jobs = append(jobs, t)
		}
	}
	sort.Slice(jobs, func(i, j int) bool { return pl.Pools.RanksBefore(jobs[i], jobs[j]) })
	return jobs
}

// spareMiBFor is how much of a worker's GPU a job may take. It may shut cold models out only if it could have the worker
// drained instead.
func (pl *Placer) spareMiBFor(t *state.Task, g int, spare work.SpareMemory) int64 {
	if slices.Contains(pl.KeptFrom(t, t.Pool), g) || t.Pool.Floor.InUse && pl.AwaitsQuiet(t) {
		return spare.MiB
	}
	return max(spare.MiB, spare.IdleMiB)
}

// shrunkFor returns what a worker would keep beside a queued task, and whether that would then start.
func (pl *Placer) shrunkFor(t, worker *state.Task) (work.Slice, bool) {
	held, _ := worker.OnlySlice()
	share, ok := pl.ShareOn(held.GPU, t.Request())
	rest := pl.RestOf(pl.GPUAt(held.GPU), worker, share)
	return rest, ok && 0 < rest.Milli && rest.Milli < held.Milli && pl.startsBeside(t, worker, rest)
}

// startsBeside reports whether a queued task would start if a worker kept only rest.
func (pl *Placer) startsBeside(t, worker *state.Task, rest work.Slice) bool {
	if own := t.Reservation(); own != nil && own.Preempts() || pl.Now < pl.BackoffUntil(t) {
		return false
	}
	if pl.WhyBlocked(t).Code != "" || pl.BlockedByLatencyReserve(t) {
		return false
	}
	defer pl.SuspendOwnReservation(t)()
	overLimit := pl.overLimitGPUs(t)
	otherFloorGPUs := state.Without(pl.forbiddenFloorGPUs(t), rest.GPU)
	defer pl.HideFromPlacement(slices.Concat(overLimit, pl.BookedGPUs(t), pl.ForbiddenLentGPUs(t), otherFloorGPUs))()

	part := worker.CurrentLease.Parts[0].Part
	trial := pl.Cluster.Try()
	defer trial.Undo()
	trial.Free(worker.CurrentLease.Owner(0), part)
	part.Slices = []work.Slice{rest}
	trial.Take(worker.CurrentLease.Holder(0), part)
	parts := pl.Cluster.Find(pl.Query(t))
	return slices.Contains(state.GPUsOf(parts), rest.GPU) && pl.WhyPlacementForbidden(t, parts).Code == ""
}
