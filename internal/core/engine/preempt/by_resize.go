package preempt

import (
	"cmp"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file holds the preemption rules (see victims.go) that shrink or migrate a running task instead of
// requeueing it.
//
// The preemptor, pr.task, is the queued task that needs capacity. Each consider method reports whether a running task is
// an acceptable victim, and if so fills in candidate with the action and its cost.

// considerShrink accepts, at no cost, a lightly used task of the same tenant whose share can shrink in place. A share
// is a fraction of a GPU without MIG (MPS or time-slicing), so it can change while the task runs.
func (pr *Preemptor) considerShrink(victim *state.Task, candidate *recall.Candidate) bool {
	preemptorRequest := pr.Task.Request()
	slice, hasOneSlice := victim.OnlySlice()
	underused := victim.Utilisation.Kind == elastic.Light || victim.IsIdle()
	withoutMIG := func(f work.Fit) bool { return f.Profile < 0 }

	// The two tasks will share the victim's GPU. So they must belong to one tenant, the victim must allow sharing, and
	// the preemptor must request a fraction that this GPU can serve without MIG.
	eligible := pr.mayResize && hasOneSlice && underused &&
		victim.PlannedRestart == nil &&
		victim.Utilisation.MemMiB > 0 && // Its memory use has been measured.
		victim.Tenant() == pr.Task.Tenant() && !victim.Spec.NoShare &&
		preemptorRequest.IsFractional() &&
		pr.MayResizeOrMigrate(victim) &&
		slices.ContainsFunc(preemptorRequest.FractionalFits(pr.Cluster.Geometry(slice.GPU).Model), withoutMIG)
	if !eligible {
		return false
	}

	// Sizes are in thousandths of a GPU. The default minimum is an equal share among the most tasks that may share one:
	// 250 if MaxSharers is 4.
	minSize := cmp.Or(victim.Spec.MinMilli, 1000/max(pr.Cfg.MaxSharers, 1))
	mem := min(victim.Utilisation.MemMiB*5/4, pr.Cluster.Geometry(slice.GPU).Model.MemoryMiB) // 25 % headroom
	switch sharesWhenIdle := victim.IdleAction() == work.IdleShare; {
	case slice.IsShared():
		// Shrink memory only if the task opted in: a CUDA allocation fails rather than waits.
		optedIn := sharesWhenIdle || victim.Spec.MinMilli != 0
		if !optedIn || mem > slice.Share.MemMiB {
			mem = slice.Share.MemMiB
		}
	case slice.Mode == gpu.ModeWhole && sharesWhenIdle:
		// A task that agreed to share its whole GPU may shrink to the default minimum even if its own is larger.
		minSize = min(minSize, 1000/max(pr.Cfg.MaxSharers, 1))
	default:
		return false
	}

	size := min(max(pr.neededMilli(victim, slice), minSize), 999) // in thousandths; a share is less than a whole GPU
	if size >= slice.Milli {
		return false
	}
	slice.Mode = gpu.ModeShared
	slice.Milli = size
	slice.Share = &work.Share{Milli: size, MemMiB: mem}
	candidate.Action = work.MoveResizeInPlace
	candidate.ShrinkTo = []work.Slice{slice}
	return true
}

// considerRestart accepts a task that agreed to restarts. It restarts smaller if it can, and otherwise elsewhere.
func (pr *Preemptor) considerRestart(victim *state.Task, candidate *recall.Candidate) bool {
	if !pr.mayResize ||
		victim.Pool != pr.Task.Pool ||
		victim.PlannedRestart != nil ||
		!pr.MayResizeOrMigrate(victim) ||
		!victim.MayRestart(pr.Now) {
		return false
	}

	candidate.Action = work.MoveMigrate
	candidate.RestartAs = new(victim.Request())
	if to := pr.smallerRequest(victim, pr.Task.Request()); to != nil {
		candidate.Action = work.MoveResizeByRestart
		candidate.RestartAs = to
	}
	candidate.Cost, _ = pr.RestartCost(victim)
	return true
}

// smallerRequest returns a reduced request for the victim that leaves capacity for the preemptor, or nil. It has either
// fewer GPUs, down to the victim's minimum, or a fraction of a GPU that covers the victim's measured use. By default
// the fraction must be between 1/7 and 1/2.
func (pe *Policy) smallerRequest(victim *state.Task, preemptorRequest work.Request) *work.Request {
	// Try fewer GPUs first. A victim with 8 GPUs and a minimum of 4 keeps 6 if the preemptor needs 2.
	smaller := victim.Spec.Request
	if smaller.GPUs > 0 {
		minGPUs := cmp.Or(victim.Spec.MinMilli/1000, smaller.GPUs)
		if held := len(victim.CurrentLease.Parts[0].Slices); held > minGPUs {
			smaller.GPUs = max(minGPUs, held-max(preemptorRequest.GPUs, 1))
			return &smaller
		}
	}

	// Otherwise try a fraction, if the victim makes light use of one whole GPU or MIG instance.
	s, ok := victim.OnlySlice()
	if !ok ||
		victim.Utilisation.Kind != elastic.Light ||
		victim.Utilisation.MemMiB <= 0 ||
		victim.Spec.NoShare ||
		s.IsShared() {
		return nil
	}
	policy := victim.Pool.Elastic
	needed := max(pe.neededMilli(victim, s), victim.Spec.MinMilli, cmp.Or(policy.MinSliceMilli, 142)) // 142 thousandths is 1/7.
	smaller = work.Request{
		Milli:     needed,
		GPUMemMiB: victim.Utilisation.MemMiB * 5 / 4,
		Models:    smaller.Models,
		CPUMilli:  smaller.CPUMilli,
		MemMiB:    smaller.MemMiB,
	}
	// Give up if the fraction is too large, or if this GPU has no MIG instance or share for it that is smaller than
	// the victim's current slice.
	if needed > cmp.Or(policy.MaxSliceMilli, 500) ||
		!slices.ContainsFunc(smaller.FractionalFits(pe.Cluster.Geometry(s.GPU).Model), func(f work.Fit) bool { return f.Milli < s.Milli }) {
		return nil
	}
	return &smaller
}

// neededMilli is the size at which a task's measured use would be at the pool's target utilisation.
//
// For example, a task that keeps a slice of 500 thousandths of a GPU 20% busy needs 200 at a target of 50%.
func (pe *Policy) neededMilli(v *state.Task, s work.Slice) int {
	used := 0.0
	if !v.IsIdle() {
		used = v.Utilisation.Compute
	}
	return int(math.Ceil(used * float64(s.Milli) / elastic.ThresholdsOf(v.Pool.Elastic).TargetUtilisation))
}
