// Package stepd is what runs inside a Slurm job, in the place of slurmstepd: the supervisor on each of
// the job's nodes, and the steps that srun starts. The supervisor sets the SLURM_* variables, opens
// the output files, runs the script and passes signals on.
//
// All of it runs as the job's user, under the task's shim (gpupool's per-task parent process) or in its pod. It reads
// the job as package job defines it, and reaches the job's other nodes through the server's exec call.
package stepd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// Program implements the commands that run inside a job.
type Program struct {
	*console.Console
	Commands []string // Slurm command names, such as srun, to put on the job's PATH
}

// supervisor is the main process of a job on each of its nodes. On the first node it runs the batch script or srun's
// command; on the others it keeps the node allocated for steps.
type supervisor struct {
	*Program
	*allocation // the running job
	fromSbatch  bool
	env         []string
	began       time.Time // with a monotonic reading
	finishTails []func()  // see tail
}

// status is how a program ended. After a signal, code is 128 plus its number.
type status struct {
	code   int
	signal syscall.Signal
}

func killedBy(sig syscall.Signal) status { return status{128 + int(sig), sig} }
func statusOf(state *os.ProcessState) status {
	if wait, ok := state.Sys().(syscall.WaitStatus); ok && wait.Signaled() {
		return killedBy(wait.Signal())
	}
	return status{code: state.ExitCode()}
}

// Supervise is the entry point of a job's main process. args are the arguments after job.SupervisorCommand.
func (prog *Program) Supervise(ctx context.Context, args []string) error {
	signals := catchSignals()
	a, err := currentAllocation()
	if err != nil {
		return err
	}
	script, err := job.Script()
	if err != nil || len(args) == 0 {
		return errors.New("the job is damaged: submit it again")
	}

	s := &supervisor{Program: prog, allocation: a, fromSbatch: script != nil, began: time.Now()}
	cleanUp, err := a.makeStateDir()
	if err != nil {
		return err
	}
	prog.askPartition(ctx, a)
	s.env = s.withCommandsOnPath(s.environment(), s.stateDir)

	var run func(context.Context) (status, error)
	name := supervisorName
	switch {
	case a.node > 0: // Only the first node runs the job's command.
		run = func(ctx context.Context) (status, error) { return status{}, s.awaitFirstNode(ctx) }
	case s.fromSbatch:
		run, err = s.prepareScript(ctx, script, args[1:]) // args[0] only records the script's origin.
	case s.FromSalloc && s.countRestarts(ctx) > 0:
		err = errors.New("the allocation was interrupted, and is not granted again: run salloc again")
	case s.FromSalloc:
		s.mailStart(ctx, 0 /* restarts */)
		run = s.prepareSalloc(args)
	default: // srun
		s.mailStart(ctx, 0 /* restarts */)
		name = launcherName
		run, err = s.prepareStep(args)
	}

	var result status
	if err == nil {
		setProcessName(name)
		result, err = s.watch(ctx, run, signals)
	}
	for _, finish := range s.finishTails {
		finish()
	}
	cleanUp()
	if result.signal != 0 {
		// Die of the same signal as the job's program. A shell does that, because the Go runtime prints a stack trace
		// for some signals.
		_ = syscall.Exec("/bin/sh", []string{"sh", "-c", fmt.Sprintf("ulimit -c 0; kill -%d $$; exit %d", result.signal, result.code)}, nil)
	}
	return cmp.Or(err, console.ExitWith(result.code))
}

// prepareStep sets up a job of srun, which consists of one step.
func (s *supervisor) prepareStep(command []string) (func(context.Context) (status, error), error) {
	s.Name = "srun"
	// These options were already applied to the gpupool task that runs the job, so the step must not apply them again.
	opts := slices.DeleteFunc(slices.Clone(s.Options), func(o job.Option) bool {
		return slices.Contains([]string{"chdir", "export", "time", "nodes", "nodelist", "exclude", "relative"}, o.Name)
	})
	step, err := s.planStep(opts, command, s.env)
	return func(ctx context.Context) (status, error) { return s.runStep(ctx, step) }, err
}

// prepareScript opens the job's files and writes the copy of its script.
func (s *supervisor) prepareScript(ctx context.Context, script []byte, args []string) (func(context.Context) (status, error), error) {
	s.env = append(s.env, "ENVIRONMENT=BATCH")
	restarts := s.countRestarts(ctx)
	if restarts > 0 && s.forbidsRequeue() { // The server had not heard that the earlier attempt began.
		return nil, errors.New("the job was interrupted, and --no-requeue forbids running it again")
	}
	if restarts > 0 {
		s.env = append(s.env, "SLURM_RESTART_COUNT="+strconv.Itoa(restarts))
	}
	if err := s.redirect(); err != nil {
		return nil, err
	}
	s.mailStart(ctx, restarts)
	path := filepath.Join(s.stateDir, "slurm_script")
	if err := os.WriteFile(path, script, 0o700); err != nil { //nolint:gosec // scripts execute $0
		return nil, err
	}
	// Naming the interpreter works where the temporary directory is mounted noexec.
	command := slices.Concat(interpreter(script), []string{path}, args)
	return func(context.Context) (status, error) {
		result, err := s.runProgram(command[0], command)
		if err != nil {
			return status{}, console.Exitf(2, "cannot run the script's interpreter: %s", err)
		}
		return result, nil
	}, nil
}

func (s *supervisor) forbidsRequeue() bool {
	return s.Options.Last("requeue", "no-requeue").Name == "no-requeue"
}

// countRestarts returns how many earlier attempts ran. If the server is unreachable, it uses the epoch (the number of
// allocations so far), which also counts attempts that failed to start. Overcounting is safer than letting a script
// mistake a restart for its first run.
func (s *supervisor) countRestarts(ctx context.Context) int {
	epoch, _ := strconv.Atoi(os.Getenv("GPUPOOL_EPOCH"))
	if epoch <= 1 {
		return 0
	}
	task, err := console.RetryWhileUnavailable(ctx, func() (apitype.Task, error) { return s.task(ctx) })
	if err != nil {
		return epoch - 1
	}
	return task.Restarts
}

// redirect replaces the supervisor's streams with the job's files, which are copied to the task's log.
func (s *supervisor) redirect() error {
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	values := s.patternValues(0)
	flags := os.O_TRUNC
	if s.Options.Get("open-mode") == "append" {
		flags = 0
	}
	output := cmp.Or(s.Options.Get("output"), job.DefaultOutput(s.Options.Has("array")))
	stdout, err := program.OpenOutput(values.Expand(output, dir), flags)
	if err != nil {
		return err
	}
	fmt.Fprintf(s.Out, "the job's output is in %s\n", stdout.Name()) // for gpupool logs
	logOut, logErr := s.Out, s.Err
	s.Out, s.Err = stdout, stdout
	s.finishTails = append(s.finishTails, tail(logOut, stdout))
	if pattern := s.Options.Get("error"); pattern != "" {
		stderr, err := program.OpenOutput(values.Expand(pattern, dir), flags)
		if err != nil {
			return err
		}
		s.Err = stderr
		if !sameFile(stdout, stderr) {
			s.finishTails = append(s.finishTails, tail(logErr, stderr))
		}
	}
	s.In, err = os.Open(values.Expand(cmp.Or(s.Options.Get("input"), os.DevNull), dir))
	return err
}

// watch runs the node's program and handles signals until it ends.
func (s *supervisor) watch(ctx context.Context, run func(context.Context) (status, error), signals <-chan os.Signal) (status, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if warning, err := job.ParseTimeSignal(s.Options.Get("signal")); err == nil {
		go s.warnBeforeLimit(ctx, warning)
	}
	var result status
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = run(ctx)
		done <- err
	}()

	var stopping []int // the processes that were sent SIGTERM
	for {
		select {
		case err := <-done:
			// The shell dies of SIGTERM at once, while its programs may need the grace period to checkpoint.
			for slices.ContainsFunc(stopping, proc.Alive) {
				time.Sleep(20 * time.Millisecond)
			}
			return result, err
		case received := <-signals:
			switch sig, _ := received.(syscall.Signal); {
			case sig == syscall.SIGTERM:
				stopping = s.terminate(ctx)
				if s.node > 0 { // This node runs only awaitFirstNode, which no signal ends.
					cancel()
				}
			case s.Options.Has("pty") && (sig == syscall.SIGINT || sig == syscall.SIGQUIT):
				// The terminal has sent it to the program as well.
			case s.fromSbatch || s.FromSalloc:
				proc.Signal(sig, processes(job.ToShell)...)
			default:
				proc.Signal(sig, processes(job.ToSteps)...)
			}
		}
	}
}

// terminate notes in the job's output why it is stopped, and returns the processes that it sent SIGTERM.
func (s *supervisor) terminate(ctx context.Context) []int {
	if s.fromSbatch && s.node == 0 {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		var x apitype.Explanation
		if api, err := s.Connect(); err == nil {
			x, _ = api.Explain(ctx, s.id) // Without an answer the note gives no cause.
		}
		task := x.Task
		now := time.Now()
		cause := ""
		switch {
		case task.Reason.Code == string(work.Requeued):
			cause = " DUE TO JOB REQUEUE"
		case task.State == string(work.Yielding):
			cause = " DUE TO PREEMPTION"
		case task.Reason.Code == string(work.TimeLimitReached) || x.RunLeft == "0s":
			cause = " DUE TO TIME LIMIT"
		}
		s.Errorf("*** JOB %d ON %s CANCELLED AT %s%s ***", s.id, s.hosts[0], now.Format(job.TimeLayout), cause)
		if task.State == string(work.Yielding) && s.forbidsRequeue() {
			s.Errorf("%s", task.Reason.Message)
		}
	}
	pids := processes(job.ToAll)
	proc.Signal(syscall.SIGTERM, pids...)
	if s.FromSalloc {
		proc.Signal(syscall.SIGHUP, processes(job.ToShell)...) // An interactive shell ignores SIGTERM.
	}
	return pids
}

// warnBeforeLimit implements --signal. It polls the limit, because scontrol may change it. The server's times are
// only compared with each other: this host's wall clock may differ, or jump.
func (s *supervisor) warnBeforeLimit(ctx context.Context, warning job.TimeSignal) {
	var due time.Time // when to send the signal; zero while the job has no time limit
	if limit, _ := job.TimeLimit(s.Options); limit > 0 {
		due = s.began.Add(limit - warning.Lead) // in case the server cannot be reached
	}
	var first *apitype.Task // Its Started is the server's time for s.began. Resuming a suspended job resets that.
	// If the time limit is shorter than the lead time, the signal is due at once. The first pause lets such a job
	// install its signal handler. Slurm checks limits every 30 seconds, which has the same effect.
	for pause := 10 * time.Second; console.Sleep(ctx, pause); {
		if task, err := s.task(ctx); err == nil && task.RunsUntil != nil && task.Started != nil {
			first = cmp.Or(first, &task)
			step := task.Submitted.Sub(first.Submitted) // A step of the server's clock moves all of a task's times.
			due = s.began.Add(task.RunsUntil.Sub(*first.Started) - step - warning.Lead)
		} else if err == nil { // The server reports no time limit. If it cannot be reached, due stays as it is.
			due = time.Time{}
		}
		pause = 30 * time.Second
		if due.IsZero() {
			continue
		}
		if time.Until(due) <= 0 {
			pids := processes(warning.To)
			if len(pids) == 0 && warning.To == job.ToSteps && s.node == 0 { // The other nodes are often idle.
				s.Errorf("--signal found no job step to signal on %s: start the program with srun, or write --signal=B:... to signal the script", s.hosts[0])
			}
			proc.Signal(warning.Signal, pids...)
			return
		}
		pause = min(pause, time.Until(due))
	}
}

// awaitFirstNode returns when the job's first node has finished.
func (s *supervisor) awaitFirstNode(ctx context.Context) error {
	api, err := s.Connect()
	if err != nil {
		return err
	}
	for console.Sleep(ctx, time.Second) {
		task, err := api.Task(ctx, s.id)
		if err == nil && (len(task.Members) == 0 || task.Members[0].Exit != nil) {
			break
		}
	}
	return nil
}

func (s *supervisor) task(ctx context.Context) (apitype.Task, error) {
	api, err := s.Connect()
	if err != nil {
		return apitype.Task{}, err
	}
	return api.Task(ctx, s.id)
}

// askPartition learns the job's partition from the server. If that does not answer, the job runs with its pool's name.
func (prog *Program) askPartition(ctx context.Context, a *allocation) {
	if !a.AsksPartition {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if api, err := prog.Connect(); err == nil {
		task, _ := api.Task(ctx, a.id)
		a.partition = task.Partition
	}
}

// prepareSalloc sets up a job of salloc.
func (s *supervisor) prepareSalloc(command []string) func(context.Context) (status, error) {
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
		return s.runProgram(path, command)
	}
}

// runProgram runs a program with the job's environment and streams. It fails only if that cannot start.
func (s *supervisor) runProgram(path string, args []string) (status, error) {
	cmd := &exec.Cmd{Path: path, Args: args, Env: s.env, Stdin: s.In, Stdout: s.Out, Stderr: s.Err}
	if err := cmd.Run(); cmd.ProcessState == nil {
		return status{}, err
	}
	return statusOf(cmd.ProcessState), nil
}

// interpreter returns the command that a script's first line names, split as the kernel does.
func interpreter(script []byte) []string {
	first, _, _ := strings.Cut(string(script), "\n")
	first = strings.TrimSpace(strings.TrimPrefix(first, "#!"))
	if i := strings.IndexAny(first, " \t"); i >= 0 {
		return []string{first[:i], strings.TrimSpace(first[i:])}
	}
	return []string{first}
}
