package engine

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file answers the model endpoint's questions about the GPUs that it shares with other tasks.

// requestPatience is the default of a model's --wait-timeout. The engine knows no models, and one worker serves several, so
// a model's own timeout has no effect here.
const requestPatience = 5 * time.Minute

// JobsInTheWay says whether a queued model worker waits for other tasks, and until when.
func (e *Engine) JobsInTheWay(worker work.TaskID) work.JobsInTheWay {
	if t := e.env.tasks[worker]; waitsForGPUs(t) {
		return e.preemption.jobsInTheWay(t)
	}
	return work.JobsInTheWay{}
}

// TasksWillMakeRoom reports whether a queued worker gets GPUs while a request still waits, if no other worker leaves.
func (e *Engine) TasksWillMakeRoom(worker work.TaskID) bool {
	t := e.env.tasks[worker]
	return !waitsForGPUs(t) || e.preemption.makesRoomBy(t, e.env.now.Add(requestPatience))
}

// waitsForGPUs reports whether a task, which may be nil, is queued and needs GPUs.
func waitsForGPUs(t *Task) bool { return t != nil && t.IsQueued() && !t.Spec.Request.NeedsNoGPU() }

// trialWorker returns a model worker that has not been submitted, for searches. Its pool is nil if there is none.
func (e *Engine) trialWorker(pool string, r work.Request) *Task {
	s := &work.Spec{Tenant: work.ModelsTenant, Request: r, Class: work.Inference}
	s.Labels = map[string]string{work.WorkerLabel: "any"}
	return &Task{Spec: s, State: work.Queued, pool: e.pools.byName[pool]}
}

// HasSpareGPUs reports whether a model worker would start at once, on GPUs that no queued task is about to use.
func (e *Engine) HasSpareGPUs(pool string, r work.Request) bool {
	t := e.trialWorker(pool, r)
	if t.pool == nil || e.placer.whyOverLimit(t).Code != "" {
		return false
	}
	parts := e.placer.find(t, e.placer.query(t))
	return parts != nil && e.placer.whyPlacementForbidden(t, parts).Code == "" && !e.placer.gathersGPUs(t.pool)
}

// Leftover returns the request for a pool's next model worker. If no whole GPU is in sight for the first, that is the
// largest part of a GPU that other tasks leave, provided that it has minMiB of memory.
func (e *Engine) Leftover(pool string, whole work.Request, minMiB int64) work.Request {
	t := e.trialWorker(pool, whole)
	if whole.IsFractional() && whole.Profile == "" && !e.env.cluster.Feasible(pool, whole, true /* onlyUsable */) &&
		slices.ContainsFunc(e.env.cluster.GPUs, func(g *placement.GPU) bool { return e.ForeignMiB(g.Number) > 0 }) {
		return whole.WholeGPUs() // A GPU cannot be sliced under another program.
	}
	if t.pool == nil || whole.GPUs != 1 || len(whole.Indexes) > 0 || minMiB == 0 ||
		t.pool.workerMilli > 0 || !t.pool.slicesGPUsFor(work.ModelsTenant) || !e.pools.hasFloor(t.pool) || e.pools.withinGuarantee(t) ||
		e.preemption.waitForJobs(t).EndsBy(e.env.now.Add(requestPatience)) {
		return whole
	}
	if e.placer.restBesideOwner(t) != nil { // The worker gets that at first, and the whole GPU later.
		return whole
	}
	part := whole
	for part.GPUs, part.GPUMemMiB = 0, 512<<10; part.GPUMemMiB >= minMiB; part.GPUMemMiB -= 1 << 10 {
		if e.HasSpareGPUs(pool, part) {
			return part
		}
	}
	return whole
}

// Floor returns what the models of a pool need, or nil, and the GPUs that are kept for them.
func (e *Engine) Floor(pool string) (*work.Floor, []int) {
	if p := e.pools.byName[pool]; p != nil {
		return p.Floor, e.placer.floorGPUs(p)
	}
	return nil, nil
}

// AboveFloor reports whether a task is a model worker that has, or waits for, GPUs that any other task may take.
func (e *Engine) AboveFloor(t *Task) bool {
	if t.lease != nil {
		return e.placer.reclaimable(t.lease)
	}
	return t.IsQueued() && e.pools.aboveFloor(t)
}

// DescribeOversized says what happens to a task that cannot fit beside the models' floor, or returns "" for any other.
func (e *Engine) DescribeOversized(t *Task) string { return e.placer.describeOversized(t) }

// Reclaimable reports whether a GPU is held only by model workers above the floor.
func (e *Engine) Reclaimable(gpu int) bool {
	held := e.env.gpuAt(gpu).Allocations
	return len(held) > 0 && !slices.ContainsFunc(held, func(a placement.Allocation) bool {
		l := e.env.leaseOf(a.Owner)
		return l == nil || !e.placer.reclaimable(l)
	})
}

// wishes counts a pool's queued model workers that are above the floor.
func (ps *poolStore) wishes(p *pool) (n int) {
	if p.Floor != nil {
		for subQueue := range p.queue.AllSubQueues() { // map order is irrelevant: it only counts
			if ps.aboveFloor(ps.tasks[subQueue.First().ID]) {
				n += subQueue.Len()
			}
		}
	}
	return n
}
