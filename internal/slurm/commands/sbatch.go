package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// The first argument of a batch job's supervisor (package stepd) records where the script came from, for squeue and
// scontrol. The path is joined to the prefix instead of being a separate argument, because it is only informational:
// the task runs a copy of the script.
const (
	scriptArgument = "--script="
	wrapArgument   = "--wrap="
)

func (inv *invocation) sbatch(ctx context.Context, given job.Options, operands []string) error {
	script, name, args, err := inv.readScript(given, operands)
	if err != nil {
		return err
	}

	table := newOptionTable(sbatchOptions)
	var inScript job.Options
	if !given.Has("wrap") {
		var ignoredLine int
		inScript, ignoredLine, err = directives(script, table)
		if err != nil {
			return err
		}
		if ignoredLine > 0 {
			inv.Warnf("line %d of the script has no effect: #SBATCH must start its line, before the first command", ignoredLine)
		}
	}
	opts, err := inv.settleOptions(inScript, environmentOptions("SBATCH_", table), given)
	if err != nil {
		return err
	}
	inv.WarnIgnored(inScript, "it belongs on the command line", "wrap")
	if opts.Get("kill-on-invalid-dep") == "no" {
		inv.WarnIgnored(opts, "a job whose dependency cannot be met is cancelled", "kill-on-invalid-dep")
	}

	s, api, err := inv.prepare(ctx, opts, name, args)
	if err != nil {
		return err
	}
	if choice := opts.Last("requeue", "no-requeue").Name; choice != "" {
		s.spec.Labels[work.RequeueLabel] = map[string]string{"requeue": "1", "no-requeue": "0"}[choice]
	}
	if err := s.attachEnvironment(script); err != nil {
		return err
	}

	task, err := inv.submitBatch(ctx, api, s.spec, opts)
	if err != nil {
		return s.explainRefusal("Batch job submission failed: ", err)
	}
	if s.spec.OnEnd != nil && job.MailsWholeArray(opts) {
		if err := submitArrayMail(ctx, api, s.spec, task.ID); err != nil {
			inv.Warnf("no mail will be sent when the array ends: %s", err)
		}
	}
	inv.printSubmitted(task, s.job, strings.Contains(s.spec.GPUs, ":"))
	if opts.Has("wait") {
		return waitForJob(ctx, api, task.ID)
	}
	return nil
}

// readScript returns the batch script, the job's default name and the supervisor's arguments.
func (inv *invocation) readScript(opts job.Options, operands []string) (script []byte, name string, args []string, err error) {
	if opts.Has("wrap") {
		if len(operands) > 0 {
			return nil, "", nil, console.Failf("Script arguments not permitted with --wrap option")
		}
		command := opts.Get("wrap")
		summary := strings.ToValidUTF8(command[:min(len(command), 200)], "")
		return []byte("#!/bin/sh\n" + command + "\n"), "wrap", []string{wrapArgument + summary}, nil
	}
	source := inv.In
	name = "sbatch"
	args = []string{scriptArgument}
	if len(operands) > 0 {
		path, _ := filepath.Abs(operands[0])
		name = filepath.Base(path)
		args = append([]string{scriptArgument + path}, operands[1:]...)
		f, err := os.Open(operands[0])
		if err != nil {
			return nil, "", nil, console.Failf("Unable to open file %s: %s", operands[0], errors.Unwrap(err))
		}
		defer f.Close()
		source = f
	}
	script, err = io.ReadAll(io.LimitReader(source, maxScript+1))
	if err != nil {
		return nil, "", nil, err
	}
	return script, name, args, checkScript(script)
}

func (inv *invocation) submitBatch(ctx context.Context, api *client.Client, spec apitype.TaskSpec, opts job.Options) (apitype.Task, error) {
	spec.Array = opts.Get("array")
	if job.MailsWholeArray(opts) {
		spec.OnEnd = nil // This hook would send a mail for each task. submitArrayMail sends one for the array.
	}
	if _, err := work.ParseArray(spec.Array); opts.Has("array") && err != nil {
		return apitype.Task{}, console.Failf("Invalid job array specification: %s", err)
	}
	if err := inv.setDependencies(ctx, api, &spec, opts.Get("dependency")); err != nil {
		return apitype.Task{}, err
	}
	task, err := api.Submit(ctx, spec, "")
	if !isDependencyRefusal(err) || !console.HasCode(err, work.CodeConflict) {
		return task, err
	}
	// The server refuses a dependency that can no longer be met. Slurm accepts the job and cancels it,
	// so a script that submits a pipeline does not fail just because an early job ended quickly.
	inv.Warnf("the job is cancelled, because its dependency cannot be met: %s", err)
	spec.After = nil
	spec.AfterAny = nil
	spec.AfterFailure = nil
	spec.AfterEach = nil
	spec.Hold = true // Without its dependencies, it could start before it is cancelled.
	task, err = api.Submit(ctx, spec, "")
	if err != nil {
		return task, err
	}
	if task.Array != 0 {
		return api.CancelArray(ctx, task.ID)
	}
	return api.Cancel(ctx, task.ID)
}

func (inv *invocation) printSubmitted(task apitype.Task, j job.Job, namesKind bool) {
	switch {
	case j.Options.Has("parsable"):
		fmt.Fprintln(inv.Out, task.ID)
	case j.Options.Has("quiet"):
		return
	default:
		fmt.Fprintln(inv.Out, "Submitted batch job", task.ID)
	}
	if task.Notice != "" {
		inv.Warnf("%s", task.Notice)
	}
	if limit, _ := job.TimeLimit(j.Options); task.MaxRuntime != "" && limit == 0 && isTerminal(inv.Err) { // Some tools parse both streams together.
		fmt.Fprintf(inv.Err, "%s: partition %s gives the job a time limit of %s\n", inv.Name, cmp.Or(task.Partition, task.Pool), task.MaxRuntime)
	}
	if len(task.Kinds) > 0 && !namesKind && isTerminal(inv.Err) {
		fmt.Fprintf(inv.Err, "%s: the job gets GPUs of the type %s; --gres=gpu:TYPE:N chooses\n", inv.Name, strings.Join(task.Kinds, " or "))
	}
	inv.hintNoGPU(j)
}

// hintNoGPU warns an interactive user that a job gets no GPU. On clusters without GRES, every job sees all GPUs.
func (inv *invocation) hintNoGPU(j job.Job) {
	hasGPUOption := j.Options.Last("gres", "gpus", "gpus-per-node", "gpus-per-task").Name != ""
	if j.Layout.GPUs == 0 && !hasGPUOption && isTerminal(inv.Err) {
		fmt.Fprintf(inv.Err, "%s: the job gets no GPU; --gpus=1 requests one\n", inv.Name)
	}
}

// waitForJob waits for a job or a whole array, and exits with the highest exit code.
func waitForJob(ctx context.Context, api *client.Client, id uint64) error {
	tasks, err := api.WaitTasks(ctx, id)
	for console.IsUnavailable(err) && console.Sleep(ctx, time.Second) {
		tasks, err = api.WaitTasks(ctx, id) // Jobs outlive a restart of the server.
	}
	if err != nil {
		return err
	}
	code := 0
	for _, task := range tasks {
		if task.State != string(work.Succeeded) {
			status, _ := record{Task: &task}.exitStatus()
			code = max(code, status, 1)
		}
	}
	return console.ExitWith(code)
}
