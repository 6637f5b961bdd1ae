package task

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
)

// taskActionAliases returns legacy top-level commands, each of which has a successor under gpupool task. A command's
// name is also its API action. In its message, ID and STATE are replaced with those of the task.
func (a *app) taskActionAliases() (aliases []*cobra.Command) {
	for _, x := range []struct{ name, successor, message string }{
		{"hold", "hold", "task ID is held: gpupool release ID lets it go on"},
		{"release", "release", "task ID is released and STATE"},
		{"checkpoint", "saved", "task ID has saved its work"},
		{"park", "park", "task ID is being parked: gpupool wake ID lets it go on"},
		{"wake", "wake", "task ID is woken; it is STATE"},
		{"preempt", "requeue", "task ID is being sent back to the queue"},
	} {
		aliases = append(aliases, a.actionCmd(x.name, x.name, "The same as gpupool task "+x.successor, "", x.message))
	}
	return aliases
}

// The aliases below keep the output format of the release that introduced them.

// submitAlias returns the legacy command submit. It equals run -d, except that it prints "task 17 queued" instead of
// only the task ID.
func (a *app) submitAlias() *cobra.Command {
	c := a.runCmd(&specFlags{legacySubmitOutput: true})
	c.Use = "submit [flags] -- COMMAND [ARG...]"
	c.Short = "The same as gpupool run -d"
	c.Long = ""
	c.Example = ""
	c.Flags().SetInterspersed(true)
	c.PreRunE = func(c *cobra.Command, _ []string) error { return c.Flags().Set("detach", "true") }
	return c
}

// getAlias returns the legacy command get. Its structured output is the task object, which gpupool show nests under the
// key "task".
func (a *app) getAlias() *cobra.Command {
	return &cobra.Command{
		Use:   "get TASK",
		Short: "Show a task's fields; see also gpupool show",
		Args:  cobra.ExactArgs(1),
		RunE: a.OnTask(func(ctx context.Context, api *client.Client, id uint64) error {
			t, err := api.Task(ctx, id)
			if err != nil {
				return err
			}
			return a.Print(t, func(w io.Writer, _ bool) { taskFields(w, t) })
		}),
	}
}

func taskFields(w io.Writer, t apitype.Task) {
	line := fieldWriter(w)
	line("task", fmt.Sprint(t.ID))
	line("tenant", t.Tenant)
	writeTaskDetail(w, apitype.Explanation{Task: t})
	line("why", format.Reason(t.Reason))
	line("enforced", t.Enforcement) // the kind of isolation
	if t.Deadline != nil {
		line("deadline", format.Until(*t.Deadline, time.Now()))
	}
	if t.StartBy != nil {
		line("start", "by "+format.Clock(*t.StartBy, time.Now())+" at the latest")
	} else if t.ExpectedStart != nil {
		line("start", "about "+format.Clock(*t.ExpectedStart, time.Now()))
	}
	if t.Preempted > 0 {
		line("preempted", format.Times(t.Preempted))
	}
}
