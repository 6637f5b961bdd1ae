package engine

import (
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// resizeMutations has the bugs of resizing and moving.
var resizeMutations = []mutation{
	{"a resizing task holds the larger size", "a shrink frees capacity before it completes", after(func(e *Engine, f Resizing) {
		if l, p := e.env.MustPart(f.Owner); state.Milli(p.ResizeTo) < p.Milli() {
			e.leases.Reallocate(l, f.Owner.Member, p.ResizeTo)
		}
	}), "holds only the smaller size", false},
	{"a resizing task holds the larger size", "growth is not allocated up front", after(func(e *Engine, f Resizing) {
		if l, p := e.env.MustPart(f.Owner); state.Milli(p.ResizeTo) > state.Milli(p.ResizeFrom) {
			e.leases.Reallocate(l, f.Owner.Member, p.ResizeFrom)
		}
	}), "holds only the smaller size", false},
	{"only running tasks are resized", "a resize continues while the lease closes", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			x, ok := f.(LeaseClosing)
			if !ok {
				return f
			}
			l := e.env.LeaseAt(x.Task, x.Epoch)
			to, back := l.Parts[0].ResizeTo, l.Parts[0].ResizeFrom
			e.record(f)
			l.Parts[0].ResizeTo, l.Parts[0].ResizeFrom = to, back
			return nil
		}
	}, "is resized and", false},
	{"a resize stays on its GPU", "the old and new slices are on different GPUs", after(func(e *Engine, f Resizing) {
		_, p := e.env.MustPart(f.Owner)
		p.ResizeFrom = []work.Slice{{GPU: p.Slices[0].GPU + 1, Mode: gpu.ModeWhole}}
	}), "to other GPUs", false},
	{"no-share tasks never share a GPU", "a no-share task gets a shared slice", after(func(e *Engine, f Placed) {
		if s, ok := e.env.Tasks[f.Task].OnlySlice(); ok && s.Mode == gpu.ModeShared {
			e.env.Tasks[f.Task].Spec.NoShare = true
		}
	}), "has no-share and has a share", true},
	{"restart on resize is opt-in", "a task is restarted without opting in", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if x, ok := f.(LeaseClosing); ok && x.Reason.Code == work.Preempted {
				x.Reason.Code = work.Resized
				return x
			}
			return f
		}
	}, "without on-resize restart", true},
	{"only running tasks have a planned restart", "a plan outlives its lease", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			t := e.env.Tasks[TaskOf(f)]
			if t == nil || t.PlannedRestart == nil || f.Kind() != (LeaseClosing{}).Kind() && f.Kind() != (StateChanged{}).Kind() {
				return f
			}
			plan := t.PlannedRestart
			e.record(f)
			t.PlannedRestart = plan
			return nil
		}
	}, "has a planned restart", false},
	{"the index of movable tasks is complete", "a running task is missing", after(func(e *Engine, f StateChanged) {
		if t := e.env.Tasks[f.Task]; f.State == work.StateRunning {
			e.pools.UpdateResizable(t, false)
		}
	}), "movable [", false},
}
