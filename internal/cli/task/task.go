// Package task implements the commands that submit, watch and control tasks, such as run, ps, logs, attach and
// cancel. It is also the entry point of Slurm's commands.
package task

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// app holds the commands of this package.
type app struct{ *cmdenv.Env }

// Commands returns the commands about tasks.
func Commands(env *cmdenv.Env) []*cobra.Command {
	a := &app{env}
	return []*cobra.Command{
		a.runCmd(), a.psCmd(), a.queueCmd(), a.showCmd(), a.logsCmd(), a.attachCmd(), a.execCmd(), a.forwardCmd(),
		a.waitCmd(), a.cancelCmd(), a.eventsCmd(), a.taskCmd(), a.slurmCmd(),
	}
}

// forEachTask applies do to each named task, continuing after errors. describe formats a result; with -o json or
// yaml the results themselves are printed.
func forEachTask[T any](a *app, c *cobra.Command, args []string, do func(context.Context, *client.Client, cmdenv.TaskRef, uint64) (T, error), describe func(T) string) error {
	parse := cmdenv.ParseShownRefs
	if c.Name() == "cancel" { // A script that cancels a name must not hit a task which merely runs such a command.
		parse = cmdenv.ParseRefs
	}
	refs, err := parse(args)
	if err != nil {
		return err
	}
	api, err := a.Connect()
	if err == nil {
		refs, err = cmdenv.Expand(c.Context(), api, refs)
	}
	if err != nil {
		return err
	}
	failed, results := 0, []T{}
	for _, r := range refs {
		id, err := r.Resolve(c.Context(), api)
		var t T
		if err == nil {
			t, err = do(c.Context(), api, r, id)
		}
		switch {
		case c.Context().Err() != nil:
			return c.Context().Err()
		case errors.Is(err, errSkipped):
		case err != nil:
			failed++
			a.PrintErrf("gpupool: %s\n", cmdenv.Message(err))
		case a.Structured():
			results = append(results, t)
		default:
			fmt.Fprintln(a.Out, describe(t))
		}
	}
	if a.Structured() {
		if err := a.Print(results, nil); err != nil {
			return err
		}
	}
	if failed > 0 {
		return cmdenv.Exit(cmdenv.ExitFailure)
	}
	return nil
}

// changeTasks applies a change to the tasks that each argument selects, and reports the first. Within an array, it skips
// the tasks whose state does not allow the change, such as the running ones for a hold.
func (a *app) changeTasks(c *cobra.Command, args []string, change func(context.Context, *client.Client, uint64) (apitype.Task, error), describe func(ref string, t apitype.Task) string) error {
	selected, err := a.selectTasks(c, args, "")
	if err != nil {
		return err
	}
	var ref string // what was changed last, as a command would take it
	return a.forSelected(c, selected, func(ctx context.Context, api *client.Client, r cmdenv.TaskRef, id uint64) (first apitype.Task, skipped error) {
		ids, err := r.Select(ctx, api, id)
		if err != nil {
			return first, err
		}
		changed := 0
		for _, id := range ids {
			t, err := change(ctx, api, id)
			if isConflict(err) {
				skipped = err
			} else if err != nil {
				return first, err
			} else if changed++; changed == 1 {
				first = t
			}
		}
		ref = fmt.Sprint(first.ID)
		switch {
		case changed == 0:
			return first, skipped
		case len(ids) > 1:
			ref = format.ArrayRef(first)
			a.PrintErrf("array %d: applied to %d of its %d unfinished tasks\n", first.Array, changed, len(ids))
		case selected.matched[id]: // A selector does not stand for the task's array, so no hint is due.
		case first.Size > 1 && r.IsWholeArray(first) && c.Name() != "saved" && c.Name() != "finished":
			a.PrintErrf("array %d: applied only to its first task; the array's name selects all unfinished tasks\n", first.Array)
		}
		return first, nil
	}, func(t apitype.Task) string { return describe(ref, t) })
}

// actionCmd returns a command that applies the API action verb to each named task. ID and STATE in message are
// replaced with the task's.
func (a *app) actionCmd(name, verb, short, long, message string) *cobra.Command {
	do := func(ctx context.Context, api *client.Client, id uint64) (apitype.Task, error) {
		return api.Act(ctx, id, verb)
	}
	describe := func(ref string, t apitype.Task) string {
		text := strings.NewReplacer("ID", ref, "STATE", t.State).Replace(message)
		if verb == "wake" && t.State == "parked" && wakeMustWait(t.Reason.Code) {
			text += ", but cannot resume yet: " + format.Reason(t.Reason)
		}
		return text
	}
	c := &cobra.Command{
		Use:   name + " TASK...",
		Short: short,
		Long:  long,
		Args:  cobra.MinimumNArgs(1),
		RunE:  func(c *cobra.Command, args []string) error { return a.changeTasks(c, args, do, describe) },
	}
	if verb == "hold" || verb == "release" || verb == "preempt" {
		return withSelectors(c)
	}
	return c
}

// taskCmd groups the commands that change queued and running tasks.
func (a *app) taskCmd() *cobra.Command {
	c := cmdenv.GroupCmd("task", "Hold, park, wake, resize, preempt, rerun or remove tasks, or fetch their files")
	for _, x := range []struct{ name, verb, short, long, message string }{
		{"hold", "hold", "Hold queued tasks until they are released",
			"Holds queued tasks. A held task counts as queued, but its TTL is paused. When released, it goes to\nthe back of the queue.",
			"task ID is held; to release it: gpupool task release ID"},
		{"release", "release", "Release held tasks, or adopt those of a revoked token",
			"Releases held tasks. A task whose token was revoked, running or not, gets its rights back,\nand now counts as submitted by you.",
			"task ID is released and STATE"},
		{"saved", "checkpoint", "Record that running tasks have written a checkpoint",
			"Records that running tasks have written a checkpoint, so that preemption victims are chosen by the\n" +
				"work they would really lose. It does not trigger a checkpoint. Call it from the task itself:\n" +
				"gpupool task saved $GPUPOOL_TASK.",
			"task ID: checkpoint recorded"},
		{"finished", "finish", "Record that running tasks are complete and must not be requeued",
			"A task that is preempted is requeued whatever its exit code. After this command it succeeds\ninstead. " +
				"Call it from the task itself: gpupool task finished $GPUPOOL_TASK.",
			"task ID has finished its work and will not be requeued"},
		{"park", "park", "Suspend running tasks and lend their GPUs",
			"Suspends running tasks and lends their GPUs to others. A parked task keeps its CPUs and host memory.\n" +
				"gpupool task wake resumes it.",
			"task ID is being parked; to resume it: gpupool task wake ID"},
		{"wake", "wake", "Resume parked tasks",
			"Resumes parked tasks on their host, reclaiming GPUs from idle tasks and borrowers there if needed.\n" +
				"For a running task, it resets the idle timer.",
			"task ID is being woken"},
		{"requeue", "preempt", "Preempt running tasks and requeue them",
			"Preempts running tasks (SIGTERM, grace period, SIGKILL) and requeues them. They restart when\ncapacity is available.",
			"task ID is being requeued"},
	} {
		c.AddCommand(a.actionCmd(x.name, x.verb, x.short, x.long, x.message))
	}
	c.AddCommand(a.resizeCmd(), a.setTaskCmd(), a.rerunCmd(), a.taskFetchCmd(), a.taskRemoveCmd())
	return c
}

func (a *app) setTaskCmd() *cobra.Command {
	var update apitype.TaskChange
	change := func(ctx context.Context, api *client.Client, id uint64) (apitype.Task, error) {
		return api.Change(ctx, id, update)
	}
	c := &cobra.Command{
		Use:   "set TASK...",
		Short: "Change a task's time limit, priority, queue TTL, start time, kind or partition",
		Args:  cobra.MinimumNArgs(1),
	}
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		if update.Begin, err = beginTime(update.Begin, time.Now()); err != nil {
			return err
		}
		if update.Kind != "" || update.Partition != "" {
			return a.changeTasks(c, args, change, describeMove)
		}
		return a.changeTasks(c, args, change, describeChange)
	}
	c.Long = "A running task's time limit can always be lowered, and raised unless its GPUs are reserved for that\ntime. " +
		"The rest can be changed while a task is queued. High priority\n" +
		"that an operator sets goes before fair share. A task that gets another kind or partition keeps its\n" +
		"age in the queue and its time limit, which must be within the limit there."
	c.Example = "  gpupool task set 12 --priority high\n  gpupool task set 12 13 --max-runtime 8h --ttl none\n  gpupool task set 12 --max-runtime +2h\n" +
		"  gpupool task set 12 --kind A100"
	c.Flags().StringVarP(&update.Priority, "priority", "p", "", "high, normal or low")
	c.Flags().StringVar(&update.MaxRuntime, "max-runtime", "", "total time limit, such as 4h; +2h to add to it; or none")
	wrapTimeLimitFlag(c, true /* changes */)
	c.Flags().StringVar(&update.TTL, "ttl", "", "queue TTL, such as 2h, or none")
	c.Flags().Lookup("ttl").Annotations = map[string][]string{cmdenv.RefusesPlus: {"true"}}
	c.Flags().StringVar(&update.Begin, "begin", "", "earliest start, such as 22:00 or 2h from now, or now")
	c.Flags().StringVar(&update.Kind, "kind", "", "kind of GPU, such as A100, or 'A100|4090' for either")
	c.Flags().StringVar(&update.Partition, "partition", "", "a pool, or a name in slurm.partitions")
	c.MarkFlagsOneRequired("priority", "max-runtime", "ttl", "begin", "kind", "partition")
	return withSelectors(c)
}

func describeMove(ref string, t apitype.Task) string {
	text := fmt.Sprintf("task %s is %s in partition %s", ref, t.State, cmp.Or(t.Partition, t.Pool))
	if len(t.Kinds) > 0 {
		text += ", for GPUs of the kind " + strings.Join(t.Kinds, " or ")
	}
	if t.MaxRuntime != "" {
		text += ", with a time limit of " + t.MaxRuntime
	}
	return text
}

func describeChange(ref string, t apitype.Task) string {
	text := fmt.Sprintf("task %s has %s priority and ", ref, t.Priority)
	if t.Reason.Code == string(work.WaitBegin) {
		text = fmt.Sprintf("task %s starts no earlier than %s, and has %s priority and ",
			ref, format.Clock(*t.Begin, time.Now()), t.Priority)
	}
	if t.MaxRuntime == "" {
		return text + "no time limit"
	}
	return text + "a time limit of " + t.MaxRuntime
}
