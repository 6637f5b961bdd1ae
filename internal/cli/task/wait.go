package task

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// exitTimeout is the exit code of timeout(1).
const exitTimeout = 124

func (a *app) waitCmd() *cobra.Command {
	var timeout time.Duration
	c := &cobra.Command{
		Use:   "wait TASK...",
		Short: "Wait for tasks or arrays to end, and exit with their status",
		Args:  cobra.MinimumNArgs(1),
		Long: `Waits until all the named tasks have ended, also across a server restart. An array's ID or name
stands for all of its tasks. Interrupting the wait does not affect the tasks.

The exit code is 0 if all succeeded. Otherwise it is that of the first task that did not: its own
exit code, 130 if it was cancelled, or 1 if it has none. After --timeout it is 124.`,
		Example: `  gpupool wait 17 && echo done
  gpupool wait $(gpupool run -d --array 0-99 ./eval.sh)
  gpupool wait --timeout 2h train 12[3]`,
		RunE: func(c *cobra.Command, args []string) error {
			refs, err := cmdenv.ParseShownRefs(args)
			if err != nil {
				return err
			}
			if timeout < 0 {
				return cmdenv.Usagef("--timeout %s is negative: expected a duration such as 10m", timeout)
			}
			return a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
				tasks, err := a.waitFor(ctx, api, refs, timeout)
				if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
					a.PrintErrf("gpupool: still unfinished after %s; the tasks are not affected\n", work.FormatDuration(timeout))
					return cmdenv.Exit(exitTimeout)
				}
				if err != nil {
					return err
				}
				if err := a.Print(tasks, func(w io.Writer, _ bool) { printOutcomes(w, tasks) }); err != nil {
					return err
				}
				return exitStatusOf(tasks)
			})(c, args)
		},
	}
	c.Flags().DurationVar(&timeout, "timeout", 0, "give up after this long (default: never)")
	return c
}

// waitFor returns the tasks that refs name, in that order, once all have ended.
func (a *app) waitFor(ctx context.Context, api *client.Client, refs []cmdenv.TaskRef, timeout time.Duration) ([]apitype.Task, error) {
	refs, err := cmdenv.Expand(ctx, api, refs)
	if err != nil {
		return nil, err
	}
	named := make([]apitype.Task, len(refs))
	for i, r := range refs { // resolve all references first, so that a typo is reported at once
		id, err := r.Resolve(ctx, api)
		if err == nil {
			named[i], err = api.Task(ctx, id)
		}
		if err != nil {
			return nil, err
		}
	}
	if timeout > 0 {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	var out []apitype.Task
	for i, t := range named {
		var err error
		tasks := []apitype.Task{t}
		if refs[i].IsWholeArray(t) {
			tasks, err = cmdenv.RetryUnreachable(a.Err, t.Array, func() ([]apitype.Task, error) { return api.WaitTasks(ctx, t.Array) })
			if err == nil && len(tasks) < t.Size {
				err = fmt.Errorf("%d tasks of array %d ended too long ago to know whether they succeeded", t.Size-len(tasks), t.Array)
			}
		} else {
			tasks[0], err = a.awaitEnd(ctx, api, t)
		}
		if err != nil {
			return nil, err
		}
		out = append(out, tasks...)
	}
	return out, nil
}

// printOutcomes prints a line for each task. The successes of a whole array are only counted.
func printOutcomes(w io.Writer, tasks []apitype.Task) {
	for len(tasks) > 0 {
		// Take the next n tasks: the consecutive tasks of one array, or a single task.
		n := 1
		for n < len(tasks) && tasks[0].Array != 0 && tasks[n].Array == tasks[0].Array {
			n++
		}
		succeeded := 0
		for _, t := range tasks[:n] {
			switch {
			case t.State != "succeeded":
				fmt.Fprintf(w, "task %s %s: %s\n", format.TaskRef(t), t.State, format.Printable(format.Reason(t.Reason)))
			case n == 1:
				fmt.Fprintf(w, "task %s succeeded\n", format.TaskRef(t))
			default:
				succeeded++
			}
		}
		if n > 1 {
			fmt.Fprintf(w, "array %d: %d of %d tasks succeeded\n", tasks[0].Array, succeeded, n)
		}
		tasks = tasks[n:]
	}
}

// exitStatusOf returns the exit status of the first task that did not succeed, as gpupool run would report it.
func exitStatusOf(tasks []apitype.Task) error {
	for _, t := range tasks {
		switch {
		case t.State == "succeeded":
		case t.State == "cancelled":
			return cmdenv.Exit(128 + int(syscall.SIGINT))
		case t.Exit != nil && t.Exit.Lost == "" && t.Exit.Code != 0: // Lost is set if the real exit status is unknown.
			return cmdenv.Exit(t.Exit.Code)
		default:
			return cmdenv.Exit(cmdenv.ExitFailure)
		}
	}
	return nil
}
