package local

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/activity"
)

// executeTracked executes a request, and keeps the activity watcher in sync with it.
func (w *watch) executeTracked(ctx context.Context, x work.Want) (devices []string, err error) {
	do := func() error {
		devices, err = w.executor.Do(ctx, x)
		return err
	}
	id := IDOf(x)
	switch x.Do {
	case work.Suspend:
		err = w.activity.Suspend(id, do)
	case work.Resume:
		err = w.activity.Resume(id, do)
	case work.Stop:
		w.activity.Release(id)
		err = do()
	default:
		err = do()
	}
	return devices, err
}

// watchActivity registers a task's main program with the activity watcher. A program without slices may have been
// parked by an earlier server.
func (w *watch) watchActivity(x work.Want) {
	to, listens := w.reports.(site.ActivityReports)
	if !listens || x.Program != 0 || x.Do == work.Stop {
		return
	}
	id := IDOf(x)
	owner := x.Owner
	w.activity.Add(id, activity.Target{
		Locate: func() (int, string) {
			st, err := w.executor.Programs.Status(id)
			if err == nil && st.Supervisor == nil {
				return -1, ""
			}
			return st.Root, st.PollsFile
		},
		MayPark: func() bool { return to.MayPark(owner) },
		Active:  func(waiting string) { to.Active(owner, waiting) },
	}, x.On == work.Owner{})
}
