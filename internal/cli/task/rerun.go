package task

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func (a *app) rerunCmd() *cobra.Command {
	return &cobra.Command{
		Use: "rerun TASK...", Short: "Resubmit ended tasks, or an array's failed and expired tasks",
		Long: `Submits an ended task again as a new task, with the same command, directory and environment.
For an array it submits the failed and expired tasks as a new array, with their indices and limit.
A rerun of a task with --after waits for the reruns of the tasks that it depends on.`,
		Example: `  gpupool task rerun 17
  gpupool task rerun 12        the failed and expired tasks of array 12
  gpupool task rerun '12[3]'   one task of that array
  gpupool task rerun 17 18     a task, and a dependent task that was cancelled with it`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			return forEachTask(a, c, args, a.rerun, describeRerun)
		},
	}
}

// rerun submits a task again. An array's ID or name refers to the whole array.
func (a *app) rerun(ctx context.Context, api *client.Client, r cmdenv.TaskRef, id uint64) (apitype.Rerun, error) {
	t, err := api.Task(ctx, id)
	if err != nil {
		return apitype.Rerun{}, err
	}
	x, err := api.Rerun(ctx, id, r.IsWholeArray(t), apitype.RerunSpec{Shell: LocalShell(api)})
	if err != nil {
		return x, err
	}
	if x.NewShell {
		a.PrintErrf("the directory and environment of task %d are no longer stored: task %d uses those of this shell\n",
			id, x.Task.ID)
	}
	a.warnBorrowed(x.Task)
	return x, nil
}

func describeRerun(x apitype.Rerun) string {
	t := x.Task
	if len(x.Of) == 1 {
		return fmt.Sprintf("task %d is rerun as task %d, which is %s", x.Of[0], t.ID, t.State)
	}
	text := fmt.Sprintf("%d tasks are rerun as array %d (%s)", len(x.Of), t.Array, t.ArraySpec)
	if x.Left > 0 {
		text += fmt.Sprintf("; %d more did not fit into one array: run this command again for them", x.Left)
	}
	return text
}
