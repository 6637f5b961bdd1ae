package local

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/activity"
)

// executeTracked executes a request of the scheduler. It tells the activity watcher, which detects that a task is in
// use, when the task is suspended, resumed or stopped.
func (w *watch) executeTracked(ctx context.Context, request work.Command) (devices []string, err error) {
	execute := func() error { // It also sets the result devices, which the watcher does not pass through.
		devices, err = w.executor.Do(ctx, request)
		return err
	}
	id := IDOf(request)
	switch request.Action {
	case work.Suspend:
		err = w.activity.Suspend(id, execute)
	case work.Resume:
		err = w.activity.Resume(id, execute)
	case work.Stop:
		w.activity.Release(id)
		err = execute()
	default:
		err = execute()
	}
	return devices, err
}

// watchActivity registers a task's main process with the activity watcher. To park a task is to suspend it and lend
// out its GPUs. If the request names no GPU allocation (SlicesOwner), an earlier server may have parked the task.
func (w *watch) watchActivity(request work.Command) {
	reporter, ok := w.reports.(site.ActivityReports)
	if !ok || request.Action == work.Stop {
		return
	}
	id := IDOf(request)
	owner := request.Owner
	maybeParked := request.SlicesOwner == work.Owner{}
	w.activity.Add(id, activity.Target{
		Locate: func() (int, string) {
			st, err := w.executor.Programs.Status(id)
			if err == nil && st.Supervisor == nil {
				return -1, "" // A negative pid tells the watcher that the task runs on another machine.
			}
			return st.RootPID, st.PollsFile
		},
		MayPark: func() bool { return reporter.MayPark(owner) },
		// For a parked task, wakeReason describes the incoming request for which it should be resumed.
		OnActivity:  func(wakeReason string) { reporter.ReportActivity(owner, wakeReason) },
		WaitsForJob: func() bool { return reporter.WaitsForJob(owner) },
		CloseFence: func() error {
			if s := w.executor.supervisor(id); s != nil {
				return s.CloseFence(id)
			}
			return nil
		},
	}, maybeParked)
}
