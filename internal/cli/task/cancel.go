package task

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/slurm/cancelorder"
)

// cancellation is one gpupool cancel. It cancels all of its tasks before it reports or waits for any.
type cancellation struct {
	wait, array bool

	arrays    map[uint64]bool         // the arrays that are named by all of their indices
	accepted  map[uint64]apitype.Task // the server's replies, by task or, with --array, by array
	remaining int                     // the other unfinished tasks of the array whose first task was reported last
}

// takesArray reports whether id stands for its whole array.
func (x *cancellation) takesArray(id uint64) bool { return x.array || x.arrays[id] }

// cancelInOrder cancels several tasks so that none of them starts. If a call fails, finish repeats it and reports the
// error.
func (x *cancellation) cancelInOrder(ctx context.Context, api *client.Client, ids []uint64) error {
	named, whole := map[uint64]bool{}, map[uint64]bool{}
	for i, id := range ids {
		named[id] = true
		if !x.takesArray(id) {
			continue
		}
		if t, err := api.Task(ctx, id); err == nil && t.Array != 0 {
			ids[i], whole[t.Array] = t.Array, true
		}
	}
	var tasks []*apitype.Task
	listed := map[uint64]bool{}
	for some := range slices.Chunk(ids, 200) { // The IDs must fit in a URL.
		for t, err := range api.Tasks(ctx, client.TaskQuery{IDs: some, States: []string{"active"}, Brief: true}) {
			if err != nil {
				return err
			}
			if !listed[t.ID] && (whole[t.Array] || named[t.ID] && !x.array) {
				tasks, listed[t.ID] = append(tasks, &t), true
			}
		}
	}
	for _, call := range slices.Concat(cancelorder.Batches(tasks, whole)...) {
		cancel, id := api.Cancel, call.Task.ID
		if call.Array {
			cancel, id = api.CancelArray, call.Task.Array
		}
		if t, err := cancel(ctx, id); err == nil && call.Array == x.takesArray(id) {
			x.accepted[id] = t
		}
	}
	return nil
}

// finish cancels a task unless cancelInOrder has, and waits for it if that was asked for.
func (x *cancellation) finish(ctx context.Context, api *client.Client, _ cmdenv.TaskRef, id uint64) (t apitype.Task, err error) {
	if x.takesArray(id) {
		return x.finishArray(ctx, api, id)
	}
	t, done := x.accepted[id]
	if !done {
		t, err = api.Cancel(ctx, id)
	}
	for err == nil && x.wait && !t.Terminal() {
		t, err = api.WaitTask(ctx, id, 30*time.Second)
	}
	x.remaining = 0
	if isConflict(err) || err == nil && t.ID == t.Array { // An array has the ID of its first task, so the user may have meant all of it.
		others, _ := client.All(api.Tasks(ctx, client.TaskQuery{IDs: []uint64{id}, States: []string{"active"}, Brief: true})) // It is only a hint.
		x.remaining = len(slices.DeleteFunc(others, func(o apitype.Task) bool { return o.ID == id || x.accepted[o.ID].ID != 0 }))
	}
	if isConflict(err) && x.remaining > 0 {
		return t, fmt.Errorf("%s%s", cmdenv.Message(err), x.arrayHint())
	}
	return t, err
}

func (x *cancellation) finishArray(ctx context.Context, api *client.Client, id uint64) (apitype.Task, error) {
	t, err := api.Task(ctx, id)
	if _, done := x.accepted[t.Array]; !done {
		t, err = api.CancelArray(ctx, id)
	}
	if err == nil && x.wait {
		_, err = api.WaitTasks(ctx, t.Array)
	}
	return t, err
}

func (x *cancellation) arrayHint() string {
	if x.remaining == 0 {
		return ""
	}
	return fmt.Sprintf("; the other %d tasks of its array continue: --array cancels them all", x.remaining)
}

func (x *cancellation) describe(t apitype.Task) string {
	switch {
	case x.takesArray(t.Array) && x.wait:
		return fmt.Sprintf("array %d has ended", t.Array)
	case x.takesArray(t.Array):
		return fmt.Sprintf("array %d is being cancelled", t.Array)
	case t.Terminal():
		return fmt.Sprintf("task %d %s%s", t.ID, t.State, x.arrayHint())
	}
	return fmt.Sprintf("task %d is being cancelled%s", t.ID, x.arrayHint())
}

// cancelSeveral calls cancelInOrder if args name several tasks. It returns args with IDs for names and indices, since a
// cancelled task gives up its name.
func (a *app) cancelSeveral(ctx context.Context, x *cancellation, args []string) (resolved []string, err error) {
	refs, err := cmdenv.ParseRefs(args)
	if err != nil {
		return nil, err
	}
	api, err := a.Connect()
	if err != nil {
		return nil, err
	}
	var ids []uint64
	for i := range refs {
		some, err := x.resolve(ctx, api, refs[i])
		if err != nil { // forEachTask reports it.
			resolved = append(resolved, args[i])
		}
		for _, id := range some {
			ids, resolved = append(ids, id), append(resolved, fmt.Sprint(id))
		}
	}
	if len(resolved) == 1 {
		return resolved, nil
	}
	return resolved, x.cancelInOrder(ctx, api, ids)
}

// resolve returns the IDs that r stands for, and notes if it is a whole array.
func (x *cancellation) resolve(ctx context.Context, api *client.Client, r cmdenv.TaskRef) (ids []uint64, err error) {
	refs, err := cmdenv.Expand(ctx, api, []cmdenv.TaskRef{r})
	for _, r := range refs {
		id, err := r.Resolve(ctx, api)
		if err != nil {
			return nil, err
		}
		if r.HasAllIndices() {
			if t, err := api.Task(ctx, id); err == nil && t.Array != 0 {
				id, x.arrays[t.Array] = t.Array, true
			}
		}
		ids = append(ids, id)
	}
	return ids, err
}

func (a *app) cancelCmd() *cobra.Command {
	var all bool
	var tenant string
	x := &cancellation{arrays: map[uint64]bool{}, accepted: map[uint64]apitype.Task{}}
	c := &cobra.Command{Use: "cancel [TASK...]", Short: "Cancel tasks: SIGTERM, then SIGKILL after the grace period"}
	c.Example = "  gpupool cancel 12 train\n  gpupool cancel '20[0-39]'\n  gpupool cancel 12-40\n  gpupool cancel --name sweep\n  gpupool cancel --all"
	c.Args = func(_ *cobra.Command, args []string) error {
		if all == (len(args) > 0) { // Both were given, or neither.
			return cmdenv.Usagef("expected tasks, or --all for all of yours")
		}
		return nil
	}
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		if all {
			args, err = a.unfinishedTasks(c.Context(), tenant)
		}
		if err != nil {
			return err
		}
		selected, err := a.selectTasks(c, args, tenant)
		if err == nil && len(selected.args) > 0 {
			selected.args, err = a.cancelSeveral(c.Context(), x, selected.args)
		}
		if err != nil {
			return err
		}
		return a.forSelected(c, selected, x.finish, x.describe)
	}
	c.Flags().BoolVar(&all, "all", false, "cancel all of your own tasks, and none that others in your tenant submitted")
	c.Flags().StringVar(&tenant, "tenant", "", "with --all, --name or a range: cancel this tenant's tasks, whoever submitted them")
	c.Flags().BoolVarP(&x.wait, "wait", "w", false, "wait until the tasks have ended")
	c.Flags().BoolVar(&x.array, "array", false, "cancel the whole array of each task")
	return withSelectors(c)
}

// unfinishedTasks lists the caller's own unfinished tasks, or all of those of a tenant that is named.
func (a *app) unfinishedTasks(ctx context.Context, tenant string) (refs []string, err error) {
	api, err := a.Connect()
	if err != nil {
		return nil, err
	}
	q := client.TaskQuery{States: []string{"active"}, Tenant: tenant, Brief: true}
	if tenant == "" {
		me, err := api.Whoami(ctx)
		if err != nil {
			return nil, err
		}
		if q.Tenant = me.Tenant; q.Tenant == "" {
			return nil, cmdenv.Usagef("admins must name a tenant: gpupool cancel --all --tenant NAME")
		}
	}
	tasks, err := client.All(api.Tasks(ctx, q))
	if err != nil {
		return nil, err
	}
	if len(tasks) == 0 {
		if err := refuseOtherTenant(ctx, api, q.Tenant); err != nil {
			return nil, err
		}
		a.PrintErrf("%s has no unfinished tasks\n", q.Tenant)
		return nil, nil
	}
	if tenant == "" {
		if tasks, err = a.withoutColleagues(ctx, api, tasks); err != nil {
			return nil, err
		}
	}
	for _, t := range tasks {
		refs = append(refs, fmt.Sprint(t.ID))
	}
	return refs, nil
}
