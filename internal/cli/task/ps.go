package task

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// groupByRayCluster orders tasks so that the workers of each Ray cluster follow its head, and marks
// those workers. It takes linear time.
func groupByRayCluster(tasks []apitype.Task) (out []apitype.Task, isWorker map[uint64]bool) {
	heads := map[string]bool{}
	for _, t := range tasks {
		if cluster := t.Labels[RayLabel]; cluster != "" && IsRayHead(t) {
			heads[cluster] = true
		}
	}
	if len(heads) == 0 {
		return tasks, nil
	}
	isWorker = map[uint64]bool{}
	workers := map[string][]apitype.Task{}
	for _, t := range tasks {
		if cluster := t.Labels[RayLabel]; heads[cluster] && !IsRayHead(t) {
			isWorker[t.ID] = true
			workers[cluster] = append(workers[cluster], t)
		}
	}
	out = make([]apitype.Task, 0, len(tasks))
	for _, t := range tasks {
		if cluster := t.Labels[RayLabel]; !isWorker[t.ID] {
			out = append(append(out, t), workers[cluster]...)
			delete(workers, cluster)
		}
	}
	return out, isWorker
}

func (a *app) psCmd() *cobra.Command {
	var all bool
	var q client.TaskQuery
	var states []string
	var last int
	var since string
	c := &cobra.Command{
		Use:   "ps",
		Short: "List queued and running tasks",
		Args:  cobra.NoArgs,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			for _, state := range states {
				q.States = append(q.States, stateSynonym(state))
			}
			if since != "" {
				var err error
				if q.Since, err = cmdenv.ParsePastTime(since, time.Now()); err != nil {
					return cmdenv.Usagef("--since %w", err)
				}
				all = true
			}
			if len(states) == 0 && !all {
				q.States = []string{"active"}
			}
			q.Newest = last > 0 // With --last, fetch the newest first, and reverse them below.
			q.PageSize = last
			tasks := []apitype.Task{}
			listCtx, warn := a.WarnIfIncomplete(ctx)
			for t, err := range api.Tasks(listCtx, q) {
				if err != nil {
					return err
				}
				tasks = append(tasks, t)
				if last > 0 && len(tasks) == last {
					break
				}
			}
			if gotLast := last > 0 && len(tasks) == last; !gotLast || since != "" {
				defer warn()
			}
			if q.Newest {
				slices.Reverse(tasks)
			}
			listsOthers := q.Everyone && api.Here()
			if len(tasks) == 0 && !listsOthers && refuseOtherTenant(ctx, api, q.Tenant) != nil {
				a.PrintErrf("nothing is listed: %q is not your tenant, and only an operator or an admin may name another tenant\n", q.Tenant)
				return a.Print(tasks, func(io.Writer, bool) {})
			}
			return a.Print(tasks, func(w io.Writer, wide bool) {
				writeTable(a.Env, w, tasks, wide, all, all && hasSeveralKinds(ctx, api, tasks))
				mentionRejected(ctx, a.Err, api, q)
				if len(states) == 0 && !all {
					mentionExpired(ctx, a.Err, api, q)
				}
			})
		}),
	}
	f := c.Flags()
	f.BoolVarP(&all, "all", "a", false, "include ended tasks, and show run times and kinds of GPU")
	f.StringSliceVar(&states, "state", nil, "only tasks in these states, such as queued (or pending), running, failed")
	f.StringVar(&q.Tenant, "tenant", "", "only this tenant's tasks")
	f.StringVar(&q.Pool, "pool", "", "only tasks in this pool")
	f.StringVar(&q.Name, "name", "", "only tasks with this name")
	f.StringVar(&since, "since", "", "include tasks that ended since then: 2h ago, 9:00, yesterday, or a date")
	f.BoolVar(&q.Everyone, "everyone", false, "also other users' unfinished tasks, without names or commands")
	f.IntVarP(&last, "last", "n", 0, "only the newest N tasks")
	return c
}

// mentionExpired lists the tasks that expired in the last day, which would otherwise leave the list unnoticed.
func mentionExpired(ctx context.Context, w io.Writer, api *client.Client, q client.TaskQuery) {
	const limit = 5
	q.States = []string{"expired"}
	q.Since = time.Now().Add(-24 * time.Hour)
	q.Newest = true
	q.PageSize = limit + 1
	q.Everyone = false
	q.Brief = true
	var refs []string
	newest := ""
	for t, err := range api.Tasks(ctx, q) {
		if err != nil || len(refs) == limit {
			refs = append(refs, "…")
			break
		}
		refs = append(refs, format.TaskRef(t))
		newest = cmp.Or(newest, format.TaskRef(t))
	}
	if newest != "" {
		fmt.Fprintf(w, "expired in the queue in the last 24 hours: task %s; gpupool show %s says why, gpupool task rerun %[2]s queues it again\n",
			strings.Join(refs, ", "), newest)
	}
}

// WriteTable prints tasks as ps does. all is true if the list may include ended tasks.
func WriteTable(env *cmdenv.Env, w io.Writer, tasks []apitype.Task, wide, all bool) {
	writeTable(env, w, tasks, wide, all, false /* withKinds */)
}

// hasSeveralKinds reports whether the kinds of GPU that some tasks had do not go without saying.
func hasSeveralKinds(ctx context.Context, api *client.Client, tasks []apitype.Task) bool {
	if kinds := kindsOf(tasks); len(kinds) != 1 {
		return len(kinds) > 1
	}
	pools, _ := api.Pools(ctx) // The list is useful without.
	return slices.ContainsFunc(pools, func(p apitype.Pool) bool { return len(p.Kinds) > 1 })
}

func kindsOf(tasks []apitype.Task) (kinds []string) {
	for i := range tasks {
		if kind := tasks[i].Kind; kind != "" && !slices.Contains(kinds, kind) {
			kinds = append(kinds, kind)
		}
	}
	return kinds
}

// withKind adds to a row's last column the kinds of GPU that its tasks had. A column of its own would break scripts.
func withKind(where string, t apitype.Task, sweep []*apitype.Task) string {
	tasks := []apitype.Task{t}
	for _, x := range sweep {
		tasks = append(tasks, *x)
	}
	switch kinds := format.Printable(strings.Join(kindsOf(tasks), " and ")); {
	case kinds == "" || t.State == string(work.Queued):
		return where
	case t.Terminal():
		return strings.TrimSuffix("ran on "+kinds+"; "+where, "; ")
	default:
		return where + " (" + kinds + ")"
	}
}

func writeTable(env *cmdenv.Env, w io.Writer, tasks []apitype.Task, wide, all, withKinds bool) {
	if len(tasks) == 0 {
		hint := "no tasks"
		if !all {
			hint = "you have no unfinished tasks; gpupool ps -a includes ended ones, gpupool gpus shows all allocations"
		}
		env.PrintErrln(hint)
		return
	}
	head := []string{"TASK", "TENANT", "NAME", "REQUEST", "STATE", "AGE", "START", "WHERE"}
	const runTimeColumn = 6
	terminal := cmdenv.IsTerminal(env.Out) // Scripts keep their columns.
	if terminal {
		head = slices.Insert(head, runTimeColumn, "LEFT")
	}
	showRunTime := terminal || all || slices.ContainsFunc(tasks, apitype.Task.Terminal)
	if showRunTime {
		head = slices.Insert(head, runTimeColumn, "RUNTIME")
	}
	if wide {
		// USE is the utilisation, ENFORCED the kind of isolation, and NUMBER the plain ID, also of an array's task.
		head = append(head, "POOL", "PRIORITY", "USE", "SIZE", "ENFORCED", "COMMAND", "WHY", "NUMBER")
	}
	var rows [][]string
	now, width := time.Now(), env.TableWidth()
	tasks, sweeps := foldSweeps(env, tasks, wide)
	tasks, isWorker := groupByRayCluster(tasks)
	for _, t := range tasks {
		where := sweeps.Placement(t)
		if width == 0 && len(t.Members) == 0 {
			where = format.Truncate(where, format.ReasonWidth)
		}
		if withKinds {
			where = withKind(where, t, sweeps[t.Array])
		}
		if restarts := describeRestarts(t); restarts != "" && t.State != string(work.Queued) && len(sweeps[t.Array]) <= 1 {
			where = strings.TrimSpace(where + " (restarted " + restarts + ")") // A queued task's reason says that already.
		}
		row := []string{sweeps.Ref(t), owner(t), "", t.Request, sweeps.State(t), format.Ago(t.Submitted), format.StartTime(t, now), where}
		if terminal {
			row = slices.Insert(row, runTimeColumn, timeLeft(t, now))
		}
		if showRunTime {
			row = slices.Insert(row, runTimeColumn, totalRunTime(t))
		}
		if wide {
			row = append(row, t.Pool, t.Priority, utilisationText(t.Usage, now), currentSize(t), t.Enforcement,
				format.Truncate(format.Command(t), 40), format.Reason(t.Reason), fmt.Sprint(t.ID))
		}
		rows = append(rows, row)
	}
	optional := []string{"AGE", "RUNTIME", "REQUEST", "LEFT", "TENANT"}
	table := format.TaskTable{Head: head, Rows: rows, Tasks: tasks, Indented: isWorker, Optional: optional}
	table.Write(w, width)
}

// foldSweeps folds each array into one row in a terminal. Pipes and wide tables list every task.
func foldSweeps(env *cmdenv.Env, tasks []apitype.Task, wide bool) ([]apitype.Task, format.Sweeps) {
	if wide || !cmdenv.IsTerminal(env.Out) {
		return tasks, nil
	}
	return format.FoldSweeps(tasks)
}

// describeRestarts says how often a task was restarted, and why the last time. It is empty if it never was.
func describeRestarts(t apitype.Task) string {
	if t.RestartReason == nil {
		return ""
	}
	cause, _, _ := strings.Cut(format.Reason(*t.RestartReason), "; it is requeued")
	return format.Times(max(t.Restarts, 1)) + ": " + cause // Restarts does not count resizes and moves.
}

// timeLeft is the time until a running task's time limit, or empty.
func timeLeft(t apitype.Task, now time.Time) string {
	if t.RunsUntil == nil || t.Terminal() {
		return ""
	}
	return format.Duration(max(t.RunsUntil.Sub(now), 0))
}

// totalRunTime is how long a task has run over all attempts, or empty if it never ran.
func totalRunTime(t apitype.Task) string {
	if t.Started == nil {
		return ""
	}
	return format.Seconds(t.RunSeconds)
}

// owner returns a task's tenant. For another tenant's task it adds the user, if the names differ.
func owner(t apitype.Task) string {
	if t.Redacted && t.User != "" && t.User != t.Tenant {
		return t.Tenant + " (" + t.User + ")"
	}
	return t.Tenant
}

func (a *app) logsCmd() *cobra.Command {
	var q client.LogQuery
	c := &cobra.Command{
		Use:   "logs TASK",
		Short: "Print a task's output",
		Args:  cobra.ExactArgs(1),
		Example: `  gpupool logs -f 17               stream it until the task ends
  gpupool logs -n 20 17            the last 20 lines
  gpupool logs --attempt 1 17      the first attempt, before it was requeued`,
		RunE: a.OnTask(func(ctx context.Context, api *client.Client, id uint64) error {
			if q.Attempt == 0 {
				a.mentionRestart(ctx, api, id)
				defer a.mentionTimeLimit(ctx, api, id)
			}
			if q.Follow && q.Attempt == 0 {
				return a.followLogs(ctx, api, id, q)
			}
			return a.copyLogs(ctx, api, id, q)
		}),
	}
	f := c.Flags()
	f.BoolVarP(&q.Follow, "follow", "f", false, "stream until the task ends")
	f.IntVarP(&q.Tail, "tail", "n", 0, "only the last N lines (default: all)")
	f.IntVarP(&q.Member, "member", "m", 0, "index of the gang member")
	f.Uint32Var(&q.Attempt, "attempt", 0, "attempt number, starting at 1 (default: the latest)")
	return c
}

// mentionRestart tells the reader of a log that earlier attempts have logs of their own, and why. Standard output stays
// the task's.
func (a *app) mentionRestart(ctx context.Context, api *client.Client, id uint64) {
	if t, err := api.Task(ctx, id); err == nil && t.RestartReason != nil {
		a.PrintErrf("task %d was restarted %s; gpupool logs --attempt 1 %[1]d shows its first attempt\n", id, describeRestarts(t))
	}
}

// mentionTimeLimit says why a log ends abruptly.
func (a *app) mentionTimeLimit(ctx context.Context, api *client.Client, id uint64) {
	if t, err := api.Task(ctx, id); err == nil && t.Terminal() && work.Code(t.Reason.Code) == work.TimeLimitReached {
		a.PrintErrf("task %d was stopped: %s\n", id, format.Reason(t.Reason))
	}
}

// followLogs streams the output of a task until it ends, across outages of the server.
func (a *app) followLogs(ctx context.Context, api *client.Client, id uint64, q client.LogQuery) error {
	t, err := api.Task(ctx, id)
	if err != nil || t.Terminal() {
		return a.copyLogs(ctx, api, id, q)
	}
	_, err = a.follow(ctx, api, id, followOptions{logs: &q})
	upgradeRefused := cmdenv.APIError(err).Code == work.CodeInvalid
	if !upgradeRefused {
		return err
	}
	// Fall back to plain HTTP, for proxies without WebSocket support. Such a proxy may cut the response off without an
	// error, so check afterwards that the task has ended.
	if err := a.copyLogs(ctx, api, id, q); err != nil {
		return err
	}
	if t, err = api.WaitTask(ctx, id, time.Second); err == nil && !t.Terminal() {
		return fmt.Errorf("the output of task %d ended before the task: enable WebSockets in the proxy, so that logs -f can resume", id)
	}
	return err
}

// copyLogs shows the output of a task.
func (a *app) copyLogs(ctx context.Context, api *client.Client, id uint64, q client.LogQuery) error {
	var lack string
	r, err := api.Logs(client.OnIncomplete(ctx, func(note string) { lack = note }), id, q)
	if err != nil {
		return err
	}
	defer r.Close()
	switch _, err = io.Copy(a.Out, r); {
	case err == nil && lack != "":
		return fmt.Errorf("output of task %d was lost: %s", id, lack)
	case err == nil || ctx.Err() != nil:
		return err
	}
	return fmt.Errorf("the output of task %d was cut off (%w): see gpupool logs %d for all of it", id, err, id)
}

// stateSynonym translates the job states of Slurm and Kubernetes.
func stateSynonym(state string) string {
	state = strings.ToLower(state)
	return cmp.Or(map[string]string{
		"pending":    "queued",
		"suspended":  "parked",
		"preempting": "yielding",
		"completed":  "succeeded",
		"canceled":   "cancelled",
	}[state], state)
}

// RayLabel is ray.Label. It is repeated here so that ps does not link the Ray controller.
const RayLabel = "ray"

// IsRayHead reports whether a task is the head of a Ray cluster, and not one of its workers.
// A head's command is "gpupool ray head …".
func IsRayHead(t apitype.Task) bool {
	return t.Labels[RayLabel] != "" && len(t.Command) > 2 && t.Command[2] == "head"
}
