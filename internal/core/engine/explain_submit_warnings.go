package engine

import (
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// DescribeLoneFraction warns that a request for at most half a GPU gets a MIG instance of which only one fits on a GPU,
// and names the largest fraction of which two fit. It returns "" for any other request.
func (e *Engine) DescribeLoneFraction(t *Task) string {
	r := t.request()
	if r.Milli == 0 || r.Milli > 500 || !t.pool.CanPartition() {
		return ""
	}
	for _, index := range e.env.cluster.CandidateModels(t.pool.Name, r) {
		m := e.env.cluster.ModelAt(index)
		fits := r.FractionalFits(m)
		if len(fits) == 0 || fits[0].Profile < 0 || m.Profiles[fits[0].Profile].MaxPerGPU > 1 {
			continue
		}
		given := m.Profiles[fits[0].Profile]
		for slices := given.ComputeSlices - 1; slices > 0; slices-- {
			if i := m.Smallest(1000*slices/m.ComputeSlices, r.GPUMemMiB); i >= 0 && m.Profiles[i].MaxPerGPU > 1 {
				return fmt.Sprintf("as a MIG instance on %s it gets %s, of which only one fits on a GPU; two tasks with --gpus %d/%d (%s) would fit",
					m.Label(), given.Name, slices, m.ComputeSlices, m.Profiles[i].Name)
			}
		}
	}
	return ""
}

// Warning says which limit of its pool a task has been warned of, while that is still due. Otherwise it is "".
func (t *Task) Warning() string {
	switch told := t.AnnouncedDeadlines; {
	case told.RunDeadline != 0 && told.RunDeadline == t.RunDeadline():
		return t.runLimitWarning()
	case told.IdleDeadline != 0 && told.IdleDeadline == t.idleDeadline():
		return fmt.Sprintf("it will lose its GPUs at %s if they stay idle: the idle limit of pool %s is %s",
			told.IdleDeadline.Text(), t.pool.Name, work.FormatDuration(t.poolLimit().MaxIdle))
	}
	return ""
}

// minWarnedLimit is the shortest own time limit that gets a warning. A shorter one leaves no time to act on it.
const minWarnedLimit = 10 * time.Second

// WarningAt is like Warning, but also covers the task's own time limit, which the journal does not announce.
func (t *Task) WarningAt(now work.Time) string {
	deadline, limit := t.RunDeadline(), t.RunTimeLimit()
	hasOwnDeadline := deadline != 0 && !t.hasPoolLimit()
	if hasOwnDeadline && limit >= minWarnedLimit && now >= deadline.Add(-warningLead(limit)) {
		return t.runLimitWarning()
	}
	return t.Warning()
}

func (t *Task) runLimitWarning() string {
	return fmt.Sprintf("it will be stopped at %s, when it reaches its time limit of %s", t.RunDeadline().Text(), t.describeLimit())
}

// IdleLimit is for how long the task's pool lets its GPUs be idle, or 0.
func (t *Task) IdleLimit() time.Duration {
	if t.request().NeedsNoGPU() {
		return 0
	}
	return t.poolLimit().MaxIdle
}
