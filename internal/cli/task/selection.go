package task

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A selector is a range of IDs (12-40) or --name. It stands for the unfinished tasks that match, and the command skips
// those whose state does not allow it. Any other argument names its task, and fails if that cannot be changed.

// withSelectors lets a command take ranges and --name.
func withSelectors(c *cobra.Command) *cobra.Command {
	c.Use = c.Name() + " [TASK...]"
	c.Long = cmp.Or(c.Long, c.Short+".") + "\nTASK can also be a range of IDs, such as 12-40, which selects the tasks of one tenant."
	name := c.Flags().String("name", "", "all of your unfinished tasks with this name")
	checkArgs := c.Args
	c.Args = func(c *cobra.Command, args []string) error {
		switch {
		case !c.Flags().Changed("name"):
			return checkArgs(c, args)
		case *name == "":
			return cmdenv.Usagef("--name: expected the name of tasks, got none: gpupool ps lists them")
		case c.Flags().Changed("all"):
			return cmdenv.Usagef("expected --all or --name, got both: --name alone selects all tasks of that name")
		case len(args) > 0:
			return cmdenv.Usagef("expected tasks or --name, got both: give one of them")
		}
		return nil
	}
	return c
}

// idRange includes both of its ends.
type idRange struct {
	first, last uint64
	text        string // as it was typed
}

func parseIDRange(arg string) (_ idRange, isRange bool) {
	from, to, _ := strings.Cut(arg, "-")
	first, errFirst := strconv.ParseUint(from, 10, 64)
	last, errLast := strconv.ParseUint(to, 10, 64)
	return idRange{first, last, arg}, errFirst == nil && errLast == nil
}

// selection is a command's arguments with its selectors resolved.
type selection struct {
	args    []string        // with IDs in place of the selectors
	matched map[uint64]bool // the tasks that only a selector stands for
}

// selectTasks resolves the selectors, if the command takes any. One that matches nothing fails the command before it
// changes a task. tenant may be empty.
func (a *app) selectTasks(c *cobra.Command, args []string, tenant string) (*selection, error) {
	nameFlag := c.Flags().Lookup("name")
	if nameFlag == nil {
		return &selection{args: args}, nil
	}
	s := &selection{matched: map[uint64]bool{}}
	var ranges []idRange
	for _, arg := range args {
		switch r, isRange := parseIDRange(arg); {
		case !isRange:
			s.args = append(s.args, arg)
		case r.first == 0 || r.first > r.last:
			return nil, cmdenv.Usagef("expected a range from a task ID to a higher one, such as 12-40, got %q; "+
				"for tasks of that name, use --name %[1]s", arg)
		default:
			ranges = append(ranges, r)
		}
	}
	if len(ranges) == 0 && !nameFlag.Changed {
		return s, nil
	}
	api, err := a.Connect()
	if err != nil {
		return nil, err
	}
	if err := refuseOtherTenant(c.Context(), api, tenant); err != nil {
		return nil, err
	}
	var tasks []apitype.Task
	if nameFlag.Changed {
		tasks, err = tasksNamed(c.Context(), api, nameFlag.Value.String(), tenant)
	} else {
		tasks, err = a.tasksInRanges(c.Context(), api, ranges, tenant)
	}
	if err == nil && tenant == "" {
		if tasks, err = a.withoutColleagues(c.Context(), api, tasks); err == nil && len(tasks) == 0 {
			err = errors.New("none of the selected tasks is yours, so nothing was changed")
		}
	}
	s.add(tasks)
	return s, err
}

// withoutColleagues removes the tasks that other members of their tenant have submitted, and says so.
func (a *app) withoutColleagues(ctx context.Context, api *client.Client, tasks []apitype.Task) ([]apitype.Task, error) {
	me, err := api.Whoami(ctx)
	home := cmp.Or(me.Pays, me.Tenant)
	if err != nil || !slices.ContainsFunc(tasks, func(t apitype.Task) bool { return t.Tenant == home }) {
		return tasks, err
	}
	var ids []uint64 // They are asked for by ID, because some may end meanwhile.
	for _, t := range tasks {
		ids = append(ids, cmp.Or(t.Array, t.ID))
	}
	isMine := map[uint64]bool{}
	for some := range slices.Chunk(slices.Compact(ids), 200) { // The IDs must fit in a URL.
		for t, err := range api.Tasks(ctx, client.TaskQuery{IDs: some, Tenant: home, Mine: true, Brief: true}) {
			if err != nil {
				return nil, err
			}
			isMine[t.ID] = true
		}
	}
	n := len(tasks)
	if tasks = slices.DeleteFunc(tasks, func(t apitype.Task) bool { return t.Tenant == home && !isMine[t.ID] }); len(tasks) == n {
		return tasks, nil
	}
	a.PrintErrf("left out %d task(s) of other members of %s: name them by ID; cancel also takes --tenant %[2]s\n", n-len(tasks), home)
	return tasks, nil
}

// refuseOtherTenant returns the server's refusal if the caller may not name a tenant, which may be empty. A list of that
// tenant's tasks is merely empty, which would look as if there were nothing to do.
func refuseOtherTenant(ctx context.Context, api *client.Client, tenant string) error {
	if tenant == "" {
		return nil
	}
	if _, err := api.Tenant(ctx, tenant); cmdenv.APIError(err).Code == work.CodeForbidden {
		return err
	}
	return nil
}

// add appends each task once. Queued tasks come first, or a requeue would start them and then stop them too.
func (s *selection) add(tasks []apitype.Task) {
	var queued, others []string
	for _, t := range tasks {
		id := fmt.Sprint(t.ID)
		if s.matched[t.ID] || slices.Contains(s.args, id) {
			continue
		}
		s.matched[t.ID] = true
		if t.State == string(work.Queued) {
			queued = append(queued, id)
		} else {
			others = append(others, id)
		}
	}
	s.args = slices.Concat(queued, s.args, others)
}

// tasksNamed searches one tenant, even for an admin, so that a common name cannot hit another tenant's tasks.
func tasksNamed(ctx context.Context, api *client.Client, name, tenant string) ([]apitype.Task, error) {
	if tenant == "" {
		me, err := api.Whoami(ctx)
		if err != nil {
			return nil, err
		}
		tenant = cmp.Or(me.Pays, me.Tenant)
	}
	if tenant == "" {
		return nil, cmdenv.Usagef("--name searches your own tenant, and you have none: give IDs, which gpupool ps --name %s lists", name)
	}
	tasks, err := client.All(api.Tasks(ctx, client.TaskQuery{States: []string{"active"}, Tenant: tenant, Name: name, Brief: true}))
	if err == nil && len(tasks) == 0 {
		err = fmt.Errorf("tenant %s has no unfinished task named %q: gpupool ps lists the tasks and their IDs", tenant, name)
	}
	return tasks, err
}

func (a *app) tasksInRanges(ctx context.Context, api *client.Client, ranges []idRange, tenant string) (tasks []apitype.Task, err error) {
	q := client.TaskQuery{States: []string{"active"}, Tenant: tenant, Everyone: api.Here() && tenant == "", Brief: true}
	active, err := client.All(api.Tasks(ctx, q))
	if err != nil {
		return nil, err
	}
	me, err := api.Whoami(ctx)
	if err != nil {
		return nil, err
	}
	home := cmp.Or(tenant, me.Pays, me.Tenant)
	history := sync.OnceValues(func() ([]apitype.Task, error) { return client.All(api.Tasks(ctx, client.TaskQuery{Brief: true})) })
	for _, r := range ranges {
		if err := r.refuseIfAlsoName(active, home); err != nil {
			return nil, err
		}
		own, foreign := r.split(active)
		if slices.ContainsFunc(own, func(t apitype.Task) bool { return t.Tenant != cmp.Or(home, adminsTenant) }) {
			all, err := history()
			if err := cmp.Or(err, r.refuseIfMixed(all)); err != nil {
				return nil, err
			}
		}
		switch {
		case len(own)+len(foreign) == 0:
			return nil, fmt.Errorf("no unfinished task with an ID from %d to %d was found: gpupool ps lists them", r.first, r.last)
		case len(own) == 0:
			return nil, fmt.Errorf("none of the tasks %d-%d is yours: task %d belongs to %s", r.first, r.last, foreign[0].ID, foreign[0].Tenant)
		case len(foreign) > 0:
			a.PrintErrf("%d-%d: left out %d task(s) of other tenants\n", r.first, r.last, len(foreign))
		}
		tasks = append(tasks, own...)
	}
	return tasks, nil
}

// adminsTenant has the tasks of admins and operators who have no tenant of their own.
const adminsTenant = "default"

// refuseIfMixed refuses an admin's range that has several tenants' tasks. She may mean all of them, or a sweep between
// whose tasks a colleague has submitted. Ended tasks count, or a cancel that comes too late would hit only the colleague.
func (r idRange) refuseIfMixed(history []apitype.Task) error {
	tasks, _ := r.split(history)
	i := slices.IndexFunc(tasks, func(t apitype.Task) bool { return t.Tenant != tasks[0].Tenant })
	if i < 0 {
		return nil
	}
	return fmt.Errorf("expected one tenant's tasks in %s, but task %d is of %s and task %d of %s, so nothing was changed: "+
		"give IDs, which gpupool ps lists, or --name; cancel also takes --tenant", r.text, tasks[0].ID, tasks[0].Tenant, tasks[i].ID, tasks[i].Tenant)
}

// refuseIfAlsoName refuses a range that is also the name of one of a tenant's active tasks. An admin's range may cover any
// tenant. Others' names count only with a leading zero, as in the date 01-15, so that they cannot block an admin's script.
func (r idRange) refuseIfAlsoName(active []apitype.Task, tenant string) error {
	plain := fmt.Sprintf("%d-%d", r.first, r.last)
	indexOf := func(name string) int {
		return slices.IndexFunc(active, func(t apitype.Task) bool { return t.Name == name && (t.Tenant == tenant || name != plain) })
	}
	i := indexOf(r.text)
	if i < 0 {
		return nil
	}
	asName, asRange := "--name "+r.text, plain
	if active[i].Tenant != tenant {
		asName = fmt.Sprint("its ID, ", active[i].ID)
	}
	for indexOf(asRange) >= 0 {
		asRange = "0" + asRange
	}
	return cmdenv.Usagef("%s is both a range of IDs and the name of task %d, so nothing was changed: "+
		"for the name, write %s; for the IDs from %d to %d, write %s", r.text, active[i].ID, asName, r.first, r.last, asRange)
}

// split returns the tasks in the range that the caller may change, and the rest. A model worker is among the rest even
// for an admin, who would not expect it between the tasks of a sweep.
func (r idRange) split(tasks []apitype.Task) (own, foreign []apitype.Task) {
	for _, t := range tasks {
		switch {
		case t.ID < r.first || t.ID > r.last:
		case t.Redacted || t.Tenant == work.ModelsTenant:
			foreign = append(foreign, t)
		default:
			own = append(own, t)
		}
	}
	return own, foreign
}

// errSkipped tells forEachTask that a task has no result, and has not failed.
var errSkipped = errors.New("skipped")

// taskAction changes the task that a reference resolves to.
type taskAction = func(context.Context, *client.Client, cmdenv.TaskRef, uint64) (apitype.Task, error)

// forSelected is forEachTask for a selection. It fails if it had to skip all that the selectors matched.
func (a *app) forSelected(c *cobra.Command, s *selection, do taskAction, describe func(apitype.Task) string) error {
	var skipped []error
	err := forEachTask(a, c, s.args, func(ctx context.Context, api *client.Client, r cmdenv.TaskRef, id uint64) (apitype.Task, error) {
		t, err := do(ctx, api, r, id)
		if s.matched[id] && isConflict(err) {
			skipped = append(skipped, err)
			return t, errSkipped
		}
		return t, err
	}, describe)
	if len(skipped) == 0 {
		return err
	}
	summary := fmt.Sprintf("skipped %d of the %d selected tasks; the first: %s", len(skipped), len(s.matched), cmdenv.Message(skipped[0]))
	if len(skipped) >= len(s.matched) {
		return errors.New(summary)
	}
	a.PrintErrln(summary)
	return err
}
