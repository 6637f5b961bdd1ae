package idle

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Elasticity grows running tasks into capacity that no queued task needs, and handles requests to
// resize. A share of a GPU is resized in place. Any other change is announced, checked again when
// it is due, and made by a restart. Shrinking a task for another one is preemption (preempt/victims.go).
//
// Sizes are in thousandths of a GPU ("milli") for each gang member. 1000 is a whole GPU, so a share is at most 999.
// A task is "hot" if its GPU utilisation is persistently high.
type Elasticity struct {
	*state.Step
	predictor *state.Predictor
	deadlines *state.Deadlines
	pools     *state.PoolStore
	leases    *state.LeaseStore
	placer    *filter.Placer
	lifecycle *lease.Lifecycle
}

// NewElasticity takes the stores and components that it uses.
func NewElasticity(st *state.Step, s *state.Stores, pl *filter.Placer, lc *lease.Lifecycle) *Elasticity {
	return &Elasticity{
		Step:      st,
		predictor: s.Predictor,
		deadlines: s.Deadlines,
		pools:     s.Pools,
		leases:    s.Leases,
		placer:    pl,
		lifecycle: lc,
	}
}

// GrowOrRequestPass requests a scheduling pass if tasks are queued, and otherwise grows running tasks.
func (el *Elasticity) GrowOrRequestPass(p *state.Pool) {
	el.deadlines.SetResizeTimer(p)
	if p.Queue.Len() > 0 {
		el.pools.RequestPass(p)
		return
	}

	restartPending := false
	for _, l := range el.leases.ByKey { // map order is irrelevant: the result is a boolean
		t := l.OwningTask
		stoppingForResize := t.State == work.Yielding && t.Reason.Code == work.Resized
		if t.Pool == p && (t.PlannedRestart != nil || stoppingForResize) {
			restartPending = true
		}
	}

	for _, t := range slices.Clone(p.Resizable) {
		if el.grow(t, restartPending) {
			restartPending = true
		}
	}
}

// grow enlarges a task if it can use more, and reports whether that takes a restart. Only one task restarts at a
// time, because others may count on the same GPUs.
func (el *Elasticity) grow(t *state.Task, restartPending bool) bool {
	if t.PlannedRestart != nil || !el.MayResizeOrMigrate(t) {
		return false
	}
	if s, ok := t.OnlySlice(); ok && s.IsShared() {
		el.growInPlace(t, s)
		return false
	}
	if restartPending || !t.MayRestart(el.Now) || !el.canUseMore(t) || !el.fitsLarger(t) {
		return false
	}
	cost, _ := el.RestartCost(t)
	extraMilli := el.maxMilli(t) - t.CurrentLease.Parts[0].Milli()
	if !elastic.OutweighsCost(el.timeLeft(t), extraMilli*len(t.CurrentLease.Parts), cost) {
		return false
	}
	el.lifecycle.AnnounceRestart(t, state.RestartPlan{
		Move:   work.MoveResizeByRestart,
		Reason: work.Resized.Reasonf("it can use more GPUs, and no queued task needs the free ones"),
	})
	return true
}

// canUseMore reports whether a task is below its largest size and would benefit from growing.
func (el *Elasticity) canUseMore(t *state.Task) bool {
	held := t.CurrentLease.Parts[0].Milli()
	if t.Spec.Request.GPUs > 0 && held >= 1000 {
		return held < el.maxMilli(t)
	}
	// A task on a fraction of a GPU grows only if it was resized earlier and is busy now.
	return t.ResizedRequest != nil && t.Utilisation.Kind == elastic.Hot && held < el.maxMilli(t)
}

// maxMilli is the largest size that one member of a task can use, in thousandths of a GPU.
func (el *Elasticity) maxMilli(t *state.Task) int {
	return cmp.Or(t.Spec.MaxMilli, el.requestedMilli(t))
}

// timeLeft is the predicted remaining run time, or else as long as the task has already run.
func (el *Elasticity) timeLeft(t *state.Task) time.Duration {
	if left := el.predictor.TimeLeft(t); left.P50 > 0 {
		return left.P50
	}
	return t.RunTime(el.Now)
}

// fitsLarger reports whether the task could be placed at a larger size if it released its current GPUs.
func (el *Elasticity) fitsLarger(t *state.Task) bool {
	trial := el.Cluster.Try()
	defer trial.Undo()
	for i, p := range t.CurrentLease.Parts {
		trial.Free(t.CurrentLease.Owner(i), p.Part)
	}
	r := t.Spec.Request
	if r.GPUs > 0 { // at least one GPU more
		r.GPUs = max(r.GPUs, t.CurrentLease.Parts[0].Milli()/1000+1)
	}
	extraPerMember := max(el.requestedMilli(t), 1000*r.GPUs) - t.CurrentLease.Parts[0].Milli()
	if !el.placer.MayGrow(t, len(t.CurrentLease.Parts)*extraPerMember) {
		return false
	}
	defer el.HideFromPlacement(el.placer.EndangeredGPUs(t))() // It can do without those.
	return el.Cluster.Find(placement.Query{Pool: t.Pool.Name, Tenant: t.Tenant(), Request: t.Pool.EffectiveRequest(t.Spec, r)}) != nil
}

// growInPlace gives a busy task more of its shared GPU, or all of it if it requested a whole GPU and is alone.
func (el *Elasticity) growInPlace(t *state.Task, s work.Slice) {
	g := el.GPUAt(s.GPU)
	if t.Utilisation.Kind != elastic.Hot || g.Reserved || g.Health.OutOfService() {
		return
	}
	reason := work.Resized.Reasonf("it uses over %s of its share, and its GPU has spare capacity",
		state.Percent(elastic.ThresholdsOf(t.Pool.Elastic).High))
	if t.Spec.Request.GPUs == 1 && len(g.Allocations) == 1 && el.placer.MayGrow(t, 1000-s.Milli) {
		s.Mode = gpu.ModeWhole
		s.Share = nil
		s.Milli = 1000
		el.lifecycle.ResizeInPlace(t, []work.Slice{s}, reason)
		return
	}

	freeMilli := 1000 - g.AllocatedMilli
	size := min(el.maxMilli(t), 999, s.Milli+freeMilli)
	if to, ok := el.ResizedShare(t, size); ok && size > s.Milli && el.placer.MayGrow(t, size-s.Milli) {
		el.lifecycle.ResizeInPlace(t, to, reason)
	}
}

// ResizedShare returns the slices for resizing a task's share in place, if that is possible now.
func (el *Elasticity) ResizedShare(t *state.Task, size int) ([]work.Slice, bool) {
	s, ok := t.OnlySlice()
	if !ok || !s.IsShared() || size > 999 || // It must be a share both before and after.
		t.CurrentLease.Phase() != state.PhaseRunning ||
		t.CurrentLease.Parts[0].ResizeTo != nil { // Another resize is in progress.
		return nil, false
	}
	g := el.GPUAt(s.GPU)
	mem := s.Share.MemMiB
	if size > s.Milli { // memory grows in proportion, as far as it is free
		proportional := el.requestedMem(t, g.Number) * int64(size) / int64(max(el.requestedMilli(t), 1))
		free := el.Cluster.Geometry(s.GPU).Model.MemoryMiB - g.SharesMemMiB
		mem = max(mem, min(proportional, mem+free))
	}

	// The new size must fit beside the other tasks' shares. If 800 of the GPU are allocated, 300 of them to this task,
	// it can grow to 500.
	if g.AllocatedMilli-s.Milli+size > 1000 || g.Reserved {
		return nil, false
	}
	s.Milli = size
	s.Share = &work.Share{Milli: size, MemMiB: mem}
	return []work.Slice{s}, true
}

// requestedMilli is the submitted size of each member.
func (el *Elasticity) requestedMilli(t *state.Task) int {
	r := t.Spec.Request
	if r.GPUs > 0 {
		return 1000 * r.GPUs
	}
	if s, ok := t.OnlySlice(); ok && r.Milli == 0 && r.GPUMemMiB > 0 {
		// The task asked only for memory, so its size is that fraction of the GPU's memory, rounded up.
		m := el.Cluster.Geometry(s.GPU).Model.MemoryMiB
		return int(min((r.GPUMemMiB*1000+m-1)/m, 1000))
	}
	return r.Milli
}

// requestedMem is the submitted GPU memory on GPU g, in MiB.
func (el *Elasticity) requestedMem(t *state.Task, g int) int64 {
	if m := t.Spec.Request.GPUMemMiB; m > 0 {
		return m
	}
	return el.Cluster.Geometry(g).Model.MemoryMiB * int64(min(el.requestedMilli(t), 1000)) / 1000
}

// ExecutePlannedRestart makes an announced restart, or drops it if it is no longer useful.
// The restart either makes space for plan.Preemptor or, if that is 0, grows the task.
func (el *Elasticity) ExecutePlannedRestart(t *state.Task) {
	plan := t.PlannedRestart
	switch {
	case !el.MayResizeOrMigrate(t) || !t.MayRestart(el.Now):
		el.Emit(state.RestartCancelled{Task: t.ID, Reason: "it cannot be moved now"})
		el.lifecycle.AbandonPreemption(t)
	case plan.Preemptor != 0 && el.pools.PreemptorOf(t.ID) == nil:
		el.Emit(state.RestartCancelled{Task: t.ID, Reason: "its preemptor was placed elsewhere or has left the queue"})
	case plan.Preemptor == 0 && t.Pool.Queue.Len() > 0:
		el.Emit(state.RestartCancelled{Task: t.ID, Reason: "other tasks are now queued"})
	case plan.Preemptor == 0 && !el.fitsLarger(t):
		el.Emit(state.RestartCancelled{Task: t.ID, Reason: "the larger size no longer fits"})
	default:
		el.lifecycle.Restart(t, plan.Move, plan.To, plan.Reason)
	}
}

// ResizeOnRequest gives a task the size that a user asks for, in place if possible and otherwise by a restart. That
// size is then pinned: the scheduler does not change it. Size 0 unpins it.
func (el *Elasticity) ResizeOnRequest(t *state.Task, ev Resize) error {
	if ev.Milli == 0 {
		el.Emit(state.SizeSet{Task: t.ID, Request: t.ResizedRequest}) // Keep the size, but clear the user who pinned it.
		return nil
	}
	to, err := t.Spec.Resized(ev.Milli)
	if err != nil {
		return err
	}
	reason := work.Resized.Reasonf("resized to %s by %s", to, ev.By)
	switch {
	case t.IsQueued():
		el.Emit(state.SizeSet{Task: t.ID, Request: &to, By: ev.By})
	case !t.IsRunning() || !t.HasOpenLease():
		return work.Conflictf("task %d is %s: only a queued or running task can be resized", t.ID, t.State)
	default:
		extraMilli := max(0, ev.Milli-state.Milli(t.CurrentLease.Parts[0].Slices))
		// Try to resize in place. On a GPU that is out of service, a share may shrink but not grow.
		if s, ok := el.ResizedShare(t, ev.Milli); ok &&
			el.placer.MayGrow(t, extraMilli) &&
			(extraMilli == 0 || el.UnavailableGPU(t) == nil) {
			el.Emit(state.SizeSet{Task: t.ID, Request: &to, By: ev.By})
			el.lifecycle.ResizeInPlace(t, s, reason)
			return nil
		}
		if !t.RestartsToResize() {
			return work.Conflictf("task %d cannot be resized to %s in place, and does not allow restarts: "+
				"wait for capacity on its GPU, or submit it with --on-resize restart", t.ID, to)
		}
		el.Emit(state.SizeSet{Task: t.ID, Request: &to, By: ev.By})
		el.lifecycle.Close(t.CurrentLease, work.Queued, reason)
	}
	return nil
}
