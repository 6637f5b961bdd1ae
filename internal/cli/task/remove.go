package task

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (a *app) taskRemoveCmd() *cobra.Command {
	return &cobra.Command{
		Use: "remove [TASK...]", Short: "Delete ended tasks, with their logs and working directories",
		Long: `Deletes ended tasks from the history, with their logs and the working directories that the server
created for them. Files in your own directories stay. TASK can also be a range, such as 12-40,
of one tenant's tasks. Without a task, it deletes nothing, and lists the ended tasks by their size.`,
		Example: `  gpupool task remove             list them, largest first
  gpupool task remove 17 20-40
  gpupool task remove '50[0-99]'  an array`,
		RunE: func(c *cobra.Command, args []string) error {
			api, err := a.Connect()
			if err != nil {
				return err
			}
			if len(args) == 0 {
				return a.listEnded(c.Context(), api)
			}
			return a.removeEnded(c.Context(), api, args)
		},
	}
}

func (a *app) listEnded(ctx context.Context, api *client.Client) error {
	tasks, err := client.All(api.EndedTasks(ctx))
	if err != nil {
		return err
	}
	slices.SortStableFunc(tasks, func(x, y apitype.EndedTask) int { return cmp.Compare(y.Bytes, x.Bytes) })
	return a.Print(append([]apitype.EndedTask{}, tasks...), func(w io.Writer, _ bool) {
		if len(tasks) == 0 {
			a.PrintErrln("no ended task has files on the server")
			return
		}
		var rows [][]string
		for _, t := range tasks {
			rows = append(rows, []string{fmt.Sprint(t.ID), t.Tenant, cmp.Or(t.State, "files only"), roundedUp(t.Bytes), t.Name})
		}
		format.Table(w, []string{"ID", "TENANT", "STATE", "SIZE", "NAME"}, rows)
		a.PrintErrln("nothing was removed; to delete tasks: gpupool task remove ID...")
	})
}

// roundedUp formats a size, so that a small one is not shown as 0.
func roundedUp(bytes int64) string { return work.FormatMiB((bytes + 1<<20 - 1) >> 20) }

func (a *app) removeEnded(ctx context.Context, api *client.Client, args []string) error {
	var ranges []apitype.IDRange
	for _, arg := range args {
		some, err := rangesOf(ctx, api, arg)
		if err != nil {
			return err
		}
		ranges = append(ranges, some...)
	}
	removed, err := api.RemoveTasks(ctx, ranges...)
	if err != nil {
		return err
	}
	if removed.StillListed > 0 {
		a.PrintErrf("%d of them stay in the history without their files: an array leaves it only as a whole, "+
			"and a task only once its GPUs are free and its webhook is sent\n", removed.StillListed)
	}
	return a.PrintResult(removed, "removed %d task(s), with %s of files", removed.Tasks, roundedUp(removed.Bytes))
}

// rangesOf returns the IDs that an argument stands for. An array's name or all of its indices stand for all of it.
func rangesOf(ctx context.Context, api *client.Client, arg string) (ranges []apitype.IDRange, err error) {
	if r, isRange := parseIDRange(arg); isRange {
		if r.first == 0 || r.first > r.last || arg != fmt.Sprintf("%d-%d", r.first, r.last) {
			return nil, cmdenv.Usagef("expected a range from a task ID to a higher one, such as 12-40, got %q", arg)
		}
		return []apitype.IDRange{{First: r.first, Last: r.last}}, nil
	}
	refs, err := cmdenv.ParseRefs([]string{arg})
	if err == nil {
		refs, err = cmdenv.Expand(ctx, api, refs)
	}
	for _, r := range refs {
		id, err := r.Resolve(ctx, api)
		if err != nil {
			return nil, err
		}
		ids := apitype.IDRange{First: id}
		if r.NamesWholeArray() {
			t, err := api.Task(ctx, id)
			if err != nil {
				return nil, err
			}
			if t.Array != 0 {
				ids = apitype.IDRange{First: t.Array, Last: t.Array + uint64(t.Size) - 1}
			}
		}
		ranges = append(ranges, ids)
	}
	return ranges, err
}
