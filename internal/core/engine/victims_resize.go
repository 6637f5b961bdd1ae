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

// This file holds the preemption rules (see victims.go) that shrink or migrate a running task instead of requeueing it.
// Each rule reports whether v is an acceptable victim, and fills in c with the action and its cost.

// ifShrinkable accepts, at no cost, a lightly used task of the same tenant whose share can shrink in place.
func (x *preemptor) ifShrinkable(v *Task, c *recall.Candidate) bool {
	pe, r := x.pe, x.task.pool.requestOf(x.task)
	s, hasOneSlice := v.onlySlice()
	light := v.Use.Kind == elastic.Light || v.Use.Kind == elastic.Idle
	withoutMIG := func(f work.Fit) bool { return f.Profile < 0 }
	eligible := x.mayResize && hasOneSlice && light &&
		v.Plan == nil && // No restart is announced for it.
		v.Use.MemMiB > 0 && // Its memory use has been measured.
		v.Spec.Tenant == x.task.Spec.Tenant && !v.Spec.NoShare && r.IsFractional() && // The two may share a GPU.
		pe.movable(v) &&
		slices.ContainsFunc(r.FractionalFits(pe.cluster.Geometry(s.GPU).Model), withoutMIG) // The preemptor can use a plain share of v's GPU.
	if !eligible {
		return false
	}
	// Sizes are in thousandths of a GPU. The default minimum is an equal share among the most tasks that may share one.
	minSize := cmp.Or(v.Spec.MinMilli, 1000/max(pe.cfg.MaxSharers, 1))
	mem := min(v.Use.MemMiB*5/4, pe.cluster.Geometry(s.GPU).Model.MemoryMiB) // 25 % headroom
	switch sharesWhenIdle := v.onIdle() == work.IdleShare; {
	case s.Mode == gpu.ModeShared:
		// Shrink memory only if the task opted in: a CUDA allocation fails rather than waits.
		optedIn := sharesWhenIdle || v.Spec.MinMilli != 0
		if !optedIn || mem > s.Share.MemMiB {
			mem = s.Share.MemMiB
		}
	case s.Mode == gpu.ModeWhole && sharesWhenIdle:
		// A task that agreed to share its whole GPU may shrink to the default minimum even if its own is larger.
		minSize = min(minSize, 1000/max(pe.cfg.MaxSharers, 1))
	default:
		return false
	}
	size := min(max(pe.neededMilli(v, s), minSize), 999) // in thousandths; a share is less than a whole GPU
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
func (x *preemptor) ifRestartable(v *Task, c *recall.Candidate) bool {
	pe := x.pe
	if !x.mayResize || v.pool != x.task.pool || v.Plan != nil || !pe.movable(v) || !v.mayRestart(pe.now) {
		return false
	}
	c.Action = work.MoveMigrate
	c.RestartAs = new(v.pool.requestOf(v))
	if to := pe.smallerRequest(v, x.task.pool.requestOf(x.task)); to != nil {
		c.Action = work.MoveRestart
		c.RestartAs = to
	}
	c.Cost, _ = pe.restartCost(v)
	return true
}

// smallerRequest returns a reduced request for v that leaves capacity for request r, or nil. It has either fewer GPUs,
// down to v's minimum, or a fraction of a GPU that covers v's measured use. By default the fraction must be between 1/7
// and 1/2.
func (pe *preemption) smallerRequest(v *Task, r work.Request) *work.Request {
	smaller := v.Spec.Request
	if smaller.GPUs > 0 {
		minGPUs := cmp.Or(v.Spec.MinMilli/1000, smaller.GPUs)
		if held := len(v.lease.Parts[0].Slices); held > minGPUs {
			smaller.GPUs = max(minGPUs, held-max(r.GPUs, 1))
			return &smaller
		}
	}
	s, ok := v.onlySlice()
	if !ok || v.Use.Kind != elastic.Light || v.Use.MemMiB <= 0 || v.Spec.NoShare || s.Mode == gpu.ModeShared {
		return nil
	}
	policy := v.pool.Elastic
	needed := max(pe.neededMilli(v, s), v.Spec.MinMilli, cmp.Or(policy.MinSliceMilli, 142)) // 142 thousandths is 1/7.
	smaller = work.Request{
		Milli:     needed,
		GPUMemMiB: v.Use.MemMiB * 5 / 4,
		Models:    smaller.Models,
		CPUMilli:  smaller.CPUMilli,
		MemMiB:    smaller.MemMiB,
	}
	if needed > cmp.Or(policy.MaxSliceMilli, 500) ||
		!slices.ContainsFunc(smaller.FractionalFits(pe.cluster.Geometry(s.GPU).Model), func(f work.Fit) bool { return f.Milli < s.Milli }) {
		return nil
	}
	return &smaller
}

// neededMilli is the size at which a task's measured use would be at the pool's spare-capacity threshold.
//
// For example, a task that keeps a slice of 500 thousandths of a GPU 20% busy needs 200 at a threshold of 50%.
func (pe *preemption) neededMilli(v *Task, s work.Slice) int {
	used := 0.0
	if v.Use.Kind != elastic.Idle {
		used = v.Use.Compute
	}
	return int(math.Ceil(used * float64(s.Milli) / elastic.ThresholdsOf(v.pool.Elastic).Spare))
}
