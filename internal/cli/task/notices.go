package task

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// While a user is attached to a task, watchNotices polls it and prints a line for each new topic:
//
//	the task is                   topic                 the line
//	running or parked             its limit's warning   that warning
//	parked, and its wake waits    the reason's code     what it waits for, and later that it has resumed
//	queued after it had run       "requeued"            why it was stopped
//	in any other state            ""                    none

// taskNotice is what the user who is attached to a task should be told now.
type taskNotice struct {
	state string // the task's, as the API names it; "" if the query did not return the task
	topic string // a notice is printed once, until its topic changes; "" if there is none
	text  string
}

// noticeOf returns the warning of a limit, or what a woken task waits for.
func noticeOf(ctx context.Context, api *client.Client, id uint64) (taskNotice, error) {
	// A brief list is the cheapest query, and this one skips a queued task, whose position would cost a walk of the queue.
	q := client.TaskQuery{IDs: []uint64{id}, States: []string{"running", "parked"}, Brief: true, PageSize: 1}
	for t, err := range api.Tasks(ctx, q) {
		if err != nil || t.ID != id { // The ID of an array's first task matches the others too.
			return taskNotice{}, err
		}
		if t.State != "parked" || t.LimitWarning != "" {
			return taskNotice{t.State, t.LimitWarning, t.LimitWarning}, nil
		}
		x, err := api.Explain(ctx, id)
		if wakeMustWait(x.Code) {
			return taskNotice{t.State, x.Code, x.Message}, err
		}
		return taskNotice{state: t.State}, err
	}
	return taskNotice{}, nil
}

// interruptionOf returns why a task was stopped in order to run again, if it was.
func interruptionOf(ctx context.Context, api *client.Client, id uint64) (taskNotice, error) {
	t, err := api.Task(ctx, id)
	if err != nil || t.RestartReason == nil || t.State != "queued" {
		return taskNotice{state: t.State}, err
	}
	return taskNotice{t.State, "requeued", "it is queued again: " + t.RestartReason.Message}, nil
}

// watchNotices prints a task's notices to w, until the returned function is called. onTerminal is set if Ctrl-C
// goes to the task's terminal, where it does nothing while the task is parked.
func watchNotices(ctx context.Context, api *client.Client, id uint64, w io.Writer, onTerminal bool) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	mayBeRequeued := true // It has not been seen in the queue since it last ran.
	poll := func() (taskNotice, error) {
		n, err := noticeOf(ctx, api, id)
		if err == nil && n.state == "" && mayBeRequeued { // The costlier query runs once for each stay in the queue.
			n, err = interruptionOf(ctx, api, id)
		}
		if onTerminal && wakeMustWait(n.topic) {
			n.text += "; Ctrl-p Ctrl-q detaches"
		}
		if n.state != "" {
			mayBeRequeued = n.state != "queued"
		}
		return n, err
	}
	var watcher sync.WaitGroup
	watcher.Go(func() { printNotices(ctx, w, id, poll) })
	return func() {
		cancel()
		watcher.Wait()
	}
}

// printNotices polls until ctx ends, so that it keeps no request open. A warning comes a quarter of its limit ahead, or ten
// minutes, so the polls can thin out as a task stays in one state.
func printNotices(ctx context.Context, w io.Writer, id uint64, poll func() (taskNotice, error)) {
	var last taskNotice
	owesResumeLine := false
	for stateSince := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(min(max(time.Since(stateSince)/8, time.Second), 15*time.Second)):
		}
		n, err := poll()
		if err != nil { // The stream of output reports an outage.
			continue
		}
		if n.state != last.state {
			stateSince = time.Now()
		}
		if n.topic != "" && n.topic != last.topic {
			fmt.Fprintf(w, "gpupool: task %d: %s\n", id, format.Printable(format.LocalTimes(n.text)))
		}
		if n.state == "parked" && n.topic != "" {
			owesResumeLine = true
		} else if owesResumeLine && n.state == "running" { // A shell prints no new prompt when it resumes.
			owesResumeLine = false
			fmt.Fprintf(w, "gpupool: task %d has resumed\n", id)
		}
		last = n
	}
}

// wakeMustWait reports whether a parked task's reason code says that it was woken, and cannot resume yet.
func wakeMustWait(code string) bool {
	return slices.Contains([]work.Code{work.WaitWake, work.WaitLimit, work.WaitGuarantee}, work.Code(code))
}
