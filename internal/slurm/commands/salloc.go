package commands

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/program"
)

// salloc runs a shell or a command once, on the first node of a new job, as Slurm does with
// LaunchParameters=use_interactive_step. The job ends with it.
func (c *invocation) salloc(ctx context.Context, given Options, command []string) error {
	opts := slices.Concat(environmentOptions("SALLOC_", newOptionTable(sallocOptions)), given)
	if err := c.checkOptions(opts); err != nil {
		return err
	}
	name := "interactive"
	switch {
	case opts.Has("no-shell"):
		name, command = "no-shell", []string{"sleep", "2147483647"}
	case len(command) == 0:
		command = []string{cmp.Or(os.Getenv("SHELL"), "/bin/sh")}
	}
	if isTerminal(c.In) && isTerminal(c.Out) && !opts.Has("no-shell") {
		opts = append(opts, Option{Name: "pty"})
	}
	s, api, err := c.prepareAttached(ctx, opts, name, command)
	if err != nil {
		return err
	}
	if opts.Has("no-shell") {
		return s.explainRefusal("Job submit/allocate failed: ", c.allocateDetached(ctx, api, s))
	}
	code, err := c.Foreground(ctx, api, s.spec, opts.Has("pty"))
	return cmp.Or(s.explainRefusal("Job submit/allocate failed: ", err), ExitWith(code))
}

// allocateDetached implements --no-shell: it returns once the job runs.
func (c *invocation) allocateDetached(ctx context.Context, api *client.Client, s *submission) error {
	waiting, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	task, err := api.Submit(ctx, s.spec, "")
	id := task.ID
	if task.State == string(work.Queued) {
		fmt.Fprintf(c.Err, "salloc: Pending job allocation %d\n", id)
	}
	for err == nil && !task.Terminal() && task.Started == nil {
		if !Sleep(waiting, 200*time.Millisecond) {
			_, err := api.Cancel(ctx, id)
			return cmp.Or[error](err, &exitError{1, fmt.Sprintf("Job allocation %d has been revoked.", id)})
		}
		task, err = Patiently(ctx, func() (apitype.Task, error) { return api.Task(ctx, id) })
	}
	if err == nil && task.Terminal() {
		return &exitError{1, fmt.Sprintf("Job allocation %d has been revoked: %s", id, task.Reason.Message)}
	}
	if err == nil {
		fmt.Fprintf(c.Err, "salloc: Granted job allocation %d\n", id)
	}
	return err
}

// prepareAllocation sets up a job of salloc.
func (s *supervisor) prepareAllocation(command []string) func(context.Context) (status, error) {
	s.Name = "salloc"
	announce := func(what string) {
		if !s.Options.Has("quiet") {
			fmt.Fprintf(s.Err, "salloc: %s job allocation %d\n", what, s.id)
		}
	}
	return func(context.Context) (status, error) {
		announce("Granted")
		defer announce("Relinquishing")
		dir, _ := os.Getwd()
		path, _, err := program.Find(command[0], dir, s.env)
		if err != nil {
			return status{}, err
		}
		cmd := &exec.Cmd{Path: path, Args: command, Env: s.env, Stdin: s.In, Stdout: s.Out, Stderr: s.Err}
		if err := cmd.Run(); cmd.ProcessState == nil {
			return status{}, err
		}
		return statusOf(cmd.ProcessState), nil
	}
}

// JoinArguments returns the command that runs srun inside a job of salloc, for srun --jobid.
func JoinArguments(opts Options, command []string) ([]string, error) {
	self, err1 := os.Executable()
	dir, err2 := filepath.Abs(opts.Get("chdir"))
	encoded, err3 := json.Marshal(append(slices.Clone(opts), Option{"chdir", dir}))
	return append([]string{self, "slurm", JoinCommand, string(encoded)}, command...), cmp.Or(err1, err2, err3)
}

// Join is the other end of joinArguments. It starts with the task's environment, not with the job's.
func (c *invocation) Join(ctx context.Context, args []string) error {
	var opts Options
	if len(args) < 2 || json.Unmarshal([]byte(args[0]), &opts) != nil {
		return errors.New("the step's description is damaged: use srun")
	}
	a, err := currentAllocation()
	if err != nil {
		return err
	}
	cleanUp, err := a.makeState()
	if err != nil {
		return err
	}
	defer cleanUp()
	if opts.Last("ntasks", "ntasks-per-node", "ntasks-per-gpu").Name == "" { // As in Slurm, the job's task count is not inherited from outside.
		opts = append(opts, Option{"ntasks-per-node", "1"})
	}
	return c.srunStep(ctx, a, opts, args[1:], withCommandsOnPath(a.environment(), a.state))
}
