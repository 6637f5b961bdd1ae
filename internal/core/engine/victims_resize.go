package engine

import (
	"cmp"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// The rules of victims.go that make a running task smaller instead of stopping it.

// ifShrinkable accepts, at no cost, a lightly used task of the same tenant whose share can shrink in place.
func (x *preemptor) ifShrinkable(v *Task, c *recall.Offer) bool {
	pe, r := x.pe, x.task.pool.requestOf(x.task)
	s, ok := v.onlySlice()
	light := v.Use.Kind == elastic.Light || v.Use.Kind == elastic.Idle
	if !x.mayResize || !ok || !light || v.Plan != nil || v.Use.MemMiB <= 0 || v.Spec.Tenant != x.task.Spec.Tenant || v.Spec.NoShare || !r.IsFractional() || !pe.movable(v) ||
		!slices.ContainsFunc(r.FractionalFits(pe.cluster.Geometry(s.GPU).Model), func(f work.Fit) bool { return f.Profile < 0 }) { // it must fit without MIG
		return false
	}
	least := cmp.Or(v.Spec.MinMilli, 1000/max(pe.cfg.Sharers, 1))
	mem := min(v.Use.MemMiB*5/4, pe.cluster.Geometry(s.GPU).Model.MemoryMiB) // 25 % headroom
	switch shares := v.onIdle() == work.IdleShare; {
	case s.Mode == gpu.ModeShared:
		if !shares && v.Spec.MinMilli == 0 || mem > s.Share.MemMiB { // A CUDA allocation cannot wait, so memory is lent only by choice.
			mem = s.Share.MemMiB
		}
	case s.Mode == gpu.ModeWhole && shares:
		least = min(least, 1000/max(pe.cfg.Sharers, 1))
	default:
		return false
	}
	size := min(max(pe.neededMilli(v, s), least), 999)
	if size >= s.Milli {
		return false
	}
	s.Mode = gpu.ModeShared
	s.Milli = size
	s.Share = &work.Share{Milli: size, MemMiB: mem}
	c.Action = work.MoveResize
	c.ShrinkTo = []work.Slice{s}
	return true
}

// ifRestartable accepts a task that agreed to restarts. It restarts smaller if it can, and otherwise elsewhere.
func (x *preemptor) ifRestartable(v *Task, c *recall.Offer) bool {
	pe := x.pe
	if !x.mayResize || v.pool != x.task.pool || v.Plan != nil || !pe.movable(v) || !v.mayRestart(pe.now) {
		return false
	}
	c.Action = work.MoveAway
	c.RestartAs = new(v.pool.requestOf(v))
	if to := pe.smallerRequest(v, x.task.pool.requestOf(x.task)); to != nil {
		c.Action = work.MoveRestart
		c.RestartAs = to
	}
	c.Price, _ = pe.restartCost(v)
	return true
}

// smallerRequest is a size with which v leaves capacity for request r, or nil: fewer GPUs, down to its minimum, or a
// slice that covers its measured use. Slices default to between 1/7 and 1/2 of a GPU.
func (pe *preemption) smallerRequest(v *Task, r work.Request) *work.Request {
	to := v.Spec.Request
	if to.GPUs > 0 {
		least := cmp.Or(v.Spec.MinMilli/1000, to.GPUs)
		if held := len(v.lease.Parts[0].Slices); held > least {
			to.GPUs = max(least, held-max(r.GPUs, 1))
			return &to
		}
	}
	s, ok := v.onlySlice()
	if !ok || v.Use.Kind != elastic.Light || v.Use.MemMiB <= 0 || v.Spec.NoShare || s.Mode == gpu.ModeShared {
		return nil
	}
	x := v.pool.Elastic
	needs := max(pe.neededMilli(v, s), v.Spec.MinMilli, cmp.Or(x.Smallest, 142))
	to = work.Request{Milli: needs, GPUMemMiB: v.Use.MemMiB * 5 / 4, Models: to.Models, CPUMilli: to.CPUMilli, MemMiB: to.MemMiB}
	if needs > cmp.Or(x.Largest, 500) ||
		!slices.ContainsFunc(to.FractionalFits(pe.cluster.Geometry(s.GPU).Model), func(f work.Fit) bool { return f.Milli < s.Milli }) {
		return nil
	}
	return &to
}

// neededMilli is the size at which a task's measured use would be at the pool's spare-capacity threshold.
func (pe *preemption) neededMilli(v *Task, s work.Slice) int {
	used := 0.0
	if v.Use.Kind != elastic.Idle {
		used = v.Use.Compute
	}
	return int(math.Ceil(used * float64(s.Milli) / elastic.ThresholdsOf(v.pool.Elastic).Spare))
}
