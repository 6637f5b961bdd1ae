package stepd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// RunStep runs srun as a step of the job that this process belongs to.
func (prog *Program) RunStep(ctx context.Context, opts job.Options, command []string) error {
	a, err := currentAllocation()
	if err != nil {
		return err
	}
	return prog.srunStep(ctx, a, opts, command, os.Environ())
}

func (prog *Program) srunStep(ctx context.Context, alloc *allocation, opts job.Options, command, env []string) error {
	prog.WarnIgnored(opts, "it applies to a job, and this is a step", "begin", "dependency", "hold", "signal")
	// A step has no memory limit of its own. Warn, unless it asks for all of the job's memory (0) or repeats the job's
	// option.
	memory := opts.Last("mem", "mem-per-cpu", "mem-per-gpu")
	if memory.Name != "" && memory.Value != "0" && memory != alloc.Options.Last(memory.Name) {
		prog.WarnIgnored(opts, "steps share the job's memory limit", memory.Name)
	}
	step, err := alloc.planStep(opts, command, job.ExportedEnvironment(env, opts.Get("export")))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	step.onReserved = func() { go prog.forwardSignals(ctx, step, catchSignals()) }
	setProcessName(launcherName) // Signals for the job's steps find this process by its name.
	result, err := prog.runStep(ctx, step)
	return cmp.Or(err, console.ExitWith(result.code))
}

// forwardSignals passes signals that were sent to srun on to its tasks.
func (prog *Program) forwardSignals(ctx context.Context, s *step, signals <-chan os.Signal) {
	for received := range signals {
		sig, _ := received.(syscall.Signal)
		if s.srunOptions.Has("pty") && (sig == syscall.SIGINT || sig == syscall.SIGQUIT) {
			continue // The terminal has sent it to the program as well.
		}
		// Signal the tasks on this node directly, and those on the step's other nodes through the server.
		proc.Signal(sig, proc.ScanDescendants(os.Getpid())...)
		for _, reservation := range s.reserved {
			if reservation.node == s.node {
				continue
			}
			api, err := prog.Connect()
			if err == nil {
				err = SignalNode(ctx, api, s.id, reservation.node, toStep(s.number), sig)
			}
			if err != nil && ctx.Err() == nil {
				prog.Errorf("cannot signal the tasks on %s: %s", s.hosts[reservation.node], err)
			}
		}
	}
}

// JoinArguments returns the command that runs srun inside a job of salloc, for srun --jobid.
func JoinArguments(opts job.Options, command []string) ([]string, error) {
	self, err1 := os.Executable()
	dir, err2 := filepath.Abs(opts.Get("chdir"))
	encoded, err3 := json.Marshal(append(slices.Clone(opts), job.Option{Name: "chdir", Value: dir}))
	return append([]string{self, "slurm", job.JoinCommand, string(encoded)}, command...), cmp.Or(err1, err2, err3)
}

// Join implements the command that JoinArguments builds: it runs a step inside a job of salloc. It starts with the
// gpupool task's environment, so it rebuilds the SLURM_* variables.
func (prog *Program) Join(ctx context.Context, args []string) error {
	var opts job.Options
	if len(args) < 2 || json.Unmarshal([]byte(args[0]), &opts) != nil {
		return errors.New("the step's description is damaged: use srun")
	}
	a, err := currentAllocation()
	if err != nil {
		return err
	}
	cleanUp, err := a.makeStateDir()
	if err != nil {
		return err
	}
	defer cleanUp()
	if opts.Last("ntasks", "ntasks-per-node", "ntasks-per-gpu").Name == "" {
		// As in Slurm, the job's task count is not inherited from outside.
		opts = append(opts, job.Option{Name: "ntasks-per-node", Value: "1"})
	}
	prog.askPartition(ctx, a)
	return prog.srunStep(ctx, a, opts, args[1:], prog.withCommandsOnPath(a.environment(), a.stateDir))
}
