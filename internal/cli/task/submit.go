package task

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/program"
)

// Run submits a task spec that another command built, and then behaves like gpupool run.
func Run(ctx context.Context, env *cmdenv.Env, api *client.Client, spec apitype.TaskSpec, streams StreamFlags, detach bool) error {
	a := &app{env}
	if err := streams.applyTo(a, &spec, detach, false /* stdinConsumed */); err != nil {
		return err
	}
	if detach {
		return a.runDetached(ctx, api, spec, &specFlags{})
	}
	return a.runAttached(ctx, api, spec, &specFlags{})
}

// Submit submits a task and returns it, without streaming its output or printing its ID.
func Submit(ctx context.Context, env *cmdenv.Env, api *client.Client, spec apitype.TaskSpec) (apitype.Task, error) {
	return (&app{env}).submit(ctx, ctx, api, spec, &specFlags{})
}

// submit submits a task, and retries as --retry allows. ctx bounds the requests, and retryCtx the waits between them.
func (a *app) submit(ctx, retryCtx context.Context, api *client.Client, spec apitype.TaskSpec, s *specFlags) (apitype.Task, error) {
	if spec.Shell == nil {
		spec.Shell = LocalShell(api)
	}
	t, err := cmdenv.RetrySubmission(retryCtx, a.Env, s.idempotencyKey, s.retry, func(key string) (apitype.Task, error) {
		return api.Submit(ctx, spec, key)
	})
	if err == nil && s.uploaded != nil {
		s.uploaded.SaveAsUpload(t.ID)
	}
	if t.Notice != "" {
		a.PrintErrf("task %d: %s\n", t.ID, t.Notice)
	}
	if len(t.Kinds) > 0 && !strings.Contains(work.NormalizeGPUs(spec.GPUs), ":") {
		a.PrintErrf("task %d: pool %s gives it GPUs of the kind %s; --gpus N:KIND chooses\n", t.ID, t.Pool, format.Printable(strings.Join(t.Kinds, " or ")))
	}
	if limit, _ := work.ParseTimeLimit(spec.MaxRuntime); limit == 0 && t.MaxRuntime != "" {
		a.PrintErrf("task %d: pool %s gives it a time limit of %s\n", t.ID, t.Pool, t.MaxRuntime)
	}
	if t.MaxIdle != "" {
		a.PrintErrf("task %d: pool %s has an idle limit: it can be parked or stopped once its GPUs have been idle for %s\n", t.ID, t.Pool, t.MaxIdle)
	}
	a.warnBorrowed(t)
	return t, err
}

// runDetached submits a task and prints how to follow it.
func (a *app) runDetached(ctx context.Context, api *client.Client, spec apitype.TaskSpec, s *specFlags) error {
	t, err := a.submit(ctx, ctx, api, spec, s)
	if err != nil {
		return err
	}
	a.warnMissingProgram(api, spec)
	return a.Print(t, func(w io.Writer, _ bool) {
		if !cmdenv.IsTerminal(w) { // for scripts, print only the ID to standard output
			fmt.Fprintln(w, t.ID)
			w = a.Err
		}
		if t.Array == 0 { // It is not part of an array.
			fmt.Fprintf(w, "task %d %s\n", t.ID, t.State)
		} else {
			fmt.Fprintf(w, "tasks %d-%d queued (array %d of %d)\n", t.ID, t.ID+uint64(t.Size)-1, t.Array, t.Size)
		}
		if t.State != "queued" {
			return
		}
		a.PrintErrf("%s\n", format.Reason(t.Reason))
		if t.WaitsUntil != nil {
			a.PrintErrf("it expires at %s if it is still queued behind other tenants; --ttl none disables that\n",
				format.Clock(*t.WaitsUntil, time.Now()))
		}
		a.PrintErrf("follow it: gpupool show %d, gpupool logs -f %d\n", t.ID, t.ID)
	})
}

// warnMissingProgram warns if a queued task's program does not exist. That is no error, because it may be in the tasks'
// image or be built in the meantime.
func (a *app) warnMissingProgram(api *client.Client, spec apitype.TaskSpec) {
	dir, err := os.Getwd()
	uploaded := spec.Shell != nil && spec.Shell.Upload != ""
	runsElsewhere := !api.Here() || spec.Image != "" || spec.Dir != "" || uploaded
	hasDependencies := len(spec.After)+len(spec.AfterAny)+len(spec.AfterFailure)+len(spec.AfterEach) > 0 // They may build it.
	if err != nil || runsElsewhere || hasDependencies {
		return
	}
	if _, _, err := program.Find(spec.Command[0], dir, append(os.Environ(), spec.Env...)); err != nil {
		a.PrintErrf("warning: the task may fail to start: %s\n", err)
	}
}

// warnBorrowed warns that a task runs on borrowed GPUs and may be preempted.
func (a *app) warnBorrowed(t apitype.Task) {
	if t.Borrowed != "" { // This is the server's explanation of whose GPUs the task borrows.
		a.PrintErrf("task %d: %s; it then restarts from the beginning or from its own checkpoint\n",
			t.ID, format.LocalTimes(t.Borrowed))
	}
}

// warnBorrowedAtStart waits until a queued task leaves the queue, and then calls warnBorrowed. It polls with a Brief
// query, which is the cheapest for the server and keeps no request open.
func (a *app) warnBorrowedAtStart(ctx context.Context, api *client.Client, id uint64) {
	for queued := true; queued; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(2 * time.Second):
		}
		tasks, err := client.All(api.Tasks(ctx, client.TaskQuery{IDs: []uint64{id}, States: []string{"queued"}, Brief: true}))
		queued = err != nil || len(tasks) > 0
	}
	if t, err := api.Task(ctx, id); err == nil {
		a.warnBorrowed(t)
	}
}
