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

// warning is a line for a program's standard error. Its text has nothing in it that changes from one
// sample to the next, so that it is written once.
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

// warn notifies tasks that exceed their memory share, use a GPU that they do not hold, or have such a task on
// their own GPU. It returns the samples of held slices, with their Warning set. earlier holds the warnings of
// earlier samples.
func (w *watch) warn(samples []driver.Sample, earlier map[warning]*warningState) []driver.Sample {
	found := map[work.TaskID]string{}
	raise := func(to runner.ID, text string) {
		found[work.TaskID(to.Task)] = text
		x := warning{to, text}
		r := earlier[x]
		if r == nil {
			r = &warningState{}
			earlier[x] = r
			w.opts.Log.Warn("warning a task", "task", to.Task, "warning", text)
		}
		r.lastSeen = time.Now()
		if r.sent.CompareAndSwap(false, true) {
			w.wg.Go(func() { r.sent.Store(w.deliver(x) == nil) }) // the program may not have started yet
		}
	}
	for _, s := range samples {
		if s.ShareMiB > 0 && s.MemMiB > s.ShareMiB {
			raise(w.executor.programOn(s.Owner), fmt.Sprintf(
				"this task uses more GPU memory than its share of %s, and may be preempted if another task on the GPU needs it; request more with --gpu-memory", work.FormatMiB(s.ShareMiB)))
		}
		for _, stray := range s.Strays {
			raise(IDOf(work.Want{Owner: stray.Owner}), fmt.Sprintf(
				"this task runs a process on %s, which it does not hold; use only the GPUs in CUDA_VISIBLE_DEVICES (deepspeed --num_gpus ignores it)", s.GPUID))
			if s.Owner != (work.Owner{}) {
				raise(w.executor.programOn(s.Owner), fmt.Sprintf("task %d runs a process on this task's %s, and takes memory and compute from it", stray.Owner.Task, s.GPUID))
			}
		}
	}
	maps.DeleteFunc(earlier, func(_ warning, r *warningState) bool { return time.Since(r.lastSeen) > warnAgainAfter })
	samples = slices.DeleteFunc(samples, func(s driver.Sample) bool { return s.Owner == work.Owner{} && len(s.Strays) > 0 })
	for i := range samples {
		samples[i].Warning = found[samples[i].Owner.Task]
	}
	return samples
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

// programOn returns the task's own program on an owner's slices. After a wake it has an earlier epoch.
func (h *Executor) programOn(o work.Owner) runner.ID {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, on := range h.slicesOf {
		if on == o && id.Program == 0 {
			return id
		}
	}
	return IDOf(work.Want{Owner: o})
}
