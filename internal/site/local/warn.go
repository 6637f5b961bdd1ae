package local

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// warning is a line for a task's standard error. The struct is the key for deduplication, so the text must not contain
// values that change between samples.
type warning struct {
	to   runner.ID
	text string
}

// warningState deduplicates a warning.
type warningState struct {
	lastSeen time.Time   // when its cause was last observed
	sent     atomic.Bool // delivered, or being delivered
}

const (
	warnAgainAfter = 10 * time.Minute // a warning is rearmed once its cause has been absent for this long
	warnDeadline   = 10 * time.Second
)

// warn notifies tasks that exceed their GPU memory share, that use a GPU which is not theirs, or whose GPU another task
// is using in that way. It returns the samples of allocated GPUs. history carries the
// deduplication state between calls.
func (w *watch) warn(samples []driver.Sample, history map[warning]*warningState) []driver.Sample {
	// raise records a warning for a task, and delivers it unless that was done before.
	raise := func(to runner.ID, text string) {
		x := warning{to, text}
		state := history[x]
		if state == nil {
			state = &warningState{}
			history[x] = state
			w.opts.Log.Warn("warning a task", "task", to.Task, "warning", text)
		}
		state.lastSeen = time.Now()
		if state.sent.CompareAndSwap(false, true) {
			w.wg.Go(func() {
				// Delivery can fail, as before the task has started. The next sample then retries it.
				delivered := w.deliver(x) == nil
				state.sent.Store(delivered)
			})
		}
	}
	for _, s := range samples {
		overShare := s.ShareMiB > 0 && s.MemMiB > s.ShareMiB
		if !overShare && len(s.Strays) == 0 {
			continue
		}
		holder, _ := w.executor.programOn(s.Owner)
		if overShare {
			raise(holder, fmt.Sprintf(
				"this task uses more GPU memory than its share of %s, and may be preempted if another task on the GPU needs it; "+
					"request more with --gpu-memory",
				work.FormatMiB(s.ShareMiB)))
		}
		// A stray is a task's process on a GPU that the task does not hold. Warn that task, and the GPU's holder if
		// any.
		for _, stray := range s.Strays {
			raise(runner.IDOf(stray.Owner), fmt.Sprintf(
				"this task runs a process on %s, which it does not hold; "+
					"use only the GPUs in CUDA_VISIBLE_DEVICES (deepspeed --num_gpus ignores it)", s.GPUID))
			if s.Owner != (work.Owner{}) {
				raise(holder, fmt.Sprintf("task %d runs a process on this task's %s, and takes memory and compute from it",
					stray.Owner.Task, s.GPUID))
			}
		}
	}
	maps.DeleteFunc(history, func(_ warning, r *warningState) bool { return time.Since(r.lastSeen) > warnAgainAfter })
	// Drop the samples that only report strays on an unallocated GPU.
	return slices.DeleteFunc(samples, func(s driver.Sample) bool { return s.Owner == work.Owner{} && len(s.Strays) > 0 })
}

func (w *watch) deliver(x warning) error {
	supervisor := w.executor.supervisor(x.to)
	if supervisor == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(w.ctx, warnDeadline)
	defer cancel()
	return supervisor.Warn(ctx, x.to, x.text)
}
