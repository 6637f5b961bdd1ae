package endpoint

import (
	"context"
	"io"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// fault records a permanent failure to get a worker for a class (a set of interchangeable workers), such as an image
// that cannot be pulled. While it lasts, requests that no existing worker can serve are rejected.
type fault struct {
	reason  string
	refused bool // The pool rejected the submission. A retry is cheap, so each new request triggers one.
}

// isPermanent reports whether a retry would fail in the same way, for a worker that was rejected or that failed before
// its first report.
func isPermanent(code work.Code) bool {
	return slices.Contains([]work.Code{work.CodeInvalid, work.CodeImpossible, work.CodeLimit, work.CodeForbidden, work.CodeNotFound, work.ExitCode, work.StartFailed}, code)
}

// diagnose records the fault of a worker that failed before its first report. The cause is at the end of
// its output, such as an image that cannot be pulled. It runs outside the loop.
func (e *Endpoint) diagnose(t Task) {
	reason := "its worker failed: " + t.Reason.Msg
	if last := e.lastOutput(t.ID); last != "" {
		reason = last + "; " + reason
	}
	e.runInLoop(func() {
		// Reading the log took time. The fault is out of date if the backoff has ended or a newer worker has reported.
		if e.backoff[t.Class] != nil && work.TaskID(t.ID.Task) > e.lastHealthyWorker[t.Class] {
			e.faultByClass[t.Class] = fault{reason: reason}
		}
	})
}

// lastOutput returns the end of a worker's log as one line, or "" if it cannot be read.
func (e *Endpoint) lastOutput(id runner.ID) string {
	const lines, maxBytes = 3, 1000
	ctx, cancel := context.WithTimeout(e.ctx, submitBackoff/2)
	defer cancel()
	log, err := e.Programs.Logs(ctx, id, runner.LogOptions{Tail: lines})
	if err != nil {
		return ""
	}
	defer log.Close()
	b, _ := io.ReadAll(io.LimitReader(log, maxBytes)) // On an error, use the partial output.
	return strings.ReplaceAll(strings.TrimSpace(strings.ToValidUTF8(string(b), "?")), "\n", "; ")
}

// retryNow forgets a class's failed workers and ends its backoff.
func (e *Endpoint) retryNow(class string) {
	if e.backoff[class] == nil {
		return
	}
	// provision ignores the failures of workers with task IDs up to lastHealthyWorker. To forget the failed workers,
	// raise it to the newest of them, although that worker was not healthy.
	tasks, _ := e.Pool.Tasks()
	for _, t := range tasks {
		if t.Class == class && t.FailedAt != 0 {
			e.lastHealthyWorker[class] = max(e.lastHealthyWorker[class], work.TaskID(t.ID.Task))
		}
	}
	e.allowNextSubmission(class)
}
