package commands

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// salloc runs a shell or a command once, on the first node of a new job, as Slurm does with
// LaunchParameters=use_interactive_step. The job ends with it.
func (inv *invocation) salloc(ctx context.Context, given job.Options, command []string) error {
	opts, err := inv.settleOptions(environmentOptions("SALLOC_", newOptionTable(sallocOptions)), given)
	if err != nil {
		return err
	}
	name := "interactive"
	switch {
	case opts.Has("no-shell"):
		name = "no-shell"
		command = []string{"sleep", "2147483647"}
	case len(command) == 0:
		command = []string{cmp.Or(os.Getenv("SHELL"), "/bin/sh")}
	}
	if isTerminal(inv.In) && isTerminal(inv.Out) && !opts.Has("no-shell") {
		opts = append(opts, job.Option{Name: "pty"})
	}
	s, api, err := inv.prepareAttached(ctx, opts, name, command)
	if err != nil {
		return err
	}
	if opts.Has("no-shell") {
		return s.explainRefusal("Job submit/allocate failed: ", inv.allocateDetached(ctx, api, s))
	}
	code, err := inv.cli.Foreground(ctx, api, s.spec, opts.Has("pty"))
	return cmp.Or(s.explainRefusal("Job submit/allocate failed: ", err), console.ExitWith(code))
}

// allocateDetached implements --no-shell: it returns once the job runs.
func (inv *invocation) allocateDetached(ctx context.Context, api *client.Client, s *submission) error {
	waitCtx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	task, err := api.Submit(ctx, s.spec, "")
	id := task.ID
	if task.State == string(work.Queued) {
		fmt.Fprintf(inv.Err, "salloc: Pending job allocation %d\n", id)
	}
	for err == nil && !task.Terminal() && task.Started == nil {
		if !console.Sleep(waitCtx, 200*time.Millisecond) {
			_, err := api.Cancel(ctx, id)
			return cmp.Or(err, console.Failf("Job allocation %d has been revoked.", id))
		}
		task, err = console.RetryWhileUnavailable(ctx, func() (apitype.Task, error) { return api.Task(ctx, id) })
	}
	if err == nil && task.Terminal() {
		return console.Failf("Job allocation %d has been revoked: %s", id, task.Reason.Message)
	}
	if err == nil {
		fmt.Fprintf(inv.Err, "salloc: Granted job allocation %d\n", id)
	}
	return err
}

// IsAllocation reports whether a task is a job of salloc.
func IsAllocation(spec apitype.TaskSpec) bool { return spec.Labels[labelPrefix+"salloc"] != "" }
