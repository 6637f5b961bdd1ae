// Command gpupool is a GPU scheduler and model gateway. This package selects the process to run, and connects the
// server to concrete drivers and runners.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/gpupool/gpupool/internal/cli"
	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/journaltool"
	"github.com/gpupool/gpupool/internal/cli/lab"
	"github.com/gpupool/gpupool/internal/cli/ray"
	"github.com/gpupool/gpupool/internal/cli/report"
	"github.com/gpupool/gpupool/internal/cli/task"
	"github.com/gpupool/gpupool/internal/cli/top"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/worker"
	"github.com/gpupool/gpupool/internal/site/checkpoint/cudahelper"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/nvmlhelper"
	"github.com/gpupool/gpupool/internal/site/hostmem"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/shim"
	"github.com/gpupool/gpupool/internal/slurm/commands"
	release "github.com/gpupool/gpupool/internal/version"
)

// version is set by the linker (see Makefile).
var version = ""

// These first arguments select a helper process. Do not change them: they appear in the command lines of running tasks
// and installed systemd units.
const (
	shimCommand       = "__shim"
	nvmlCommand       = "__nvml"
	checkpointCommand = "__checkpoint"
	workerCommand     = "__worker"
)

func main() { os.Exit(run()) }

// run dispatches to a Slurm command, a helper process or the CLI, and returns the exit code.
func run() int {
	env := &cmdenv.Env{Version: release.Current(version), Out: os.Stdout, Err: os.Stderr, In: os.Stdin}
	if args, ok := commands.Invoked(os.Args); ok {
		// sbatch, squeue and the others; also the supervisor that runs inside their jobs (slurm/stepd).
		return task.Slurm(context.Background(), env, args)
	}
	if len(os.Args) > 1 {
		switch args := os.Args[2:]; os.Args[1] {
		case shimCommand: // supervises one member of a task, and outlives the server
			return shim.Main(args)
		case nvmlCommand: // calls NVML for the server; its argument is the library, if one is configured
			return nvmlhelper.Main(append(args, "")[0])
		case checkpointCommand: // moves a parked task's GPU memory to host memory and back
			return cudahelper.Main(args, os.Stdout, os.Stderr)
		case workerCommand: // runs inference engines on a GPU, as a task of the pool
			return workerMain(args)
		case worker.LaunchCommand: // adds the worker's options to the engine's line in a script
			return worker.Launch(args)
		case worker.EnterCommand: // enters an engine's directory as its user, and becomes the engine
			return worker.Enter()
		case worker.FetchCommand: // downloads a model to a node that lacks it, and becomes its engine
			return worker.Fetch(args)
		case inspect.Command: // reads a model's files for the server, as the engine's user
			return inspect.Main(os.Stdin)
		}
	}
	return runCLI(env)
}

// runCLI runs one of gpupool's commands. The server is one of them: gpupool serve.
func runCLI(env *cmdenv.Env) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	host := admin.Host{
		Serve:                   serve,
		CheckConfig:             checkConfig,
		ProbeNodes:              probeNodes,
		Journal:                 journaltool.Run,
		Doctor:                  runDoctor,
		FreeRAM:                 freeRAM,
		UnlockGPUDevices:        releaseMachine,
		GPUsWithoutMIGInstances: gpusWithoutMIGInstances,
		LeaveCluster:            kubernetes.ReleaseCluster,
		IsInCluster:             kubernetes.IsInstalled,
	}
	return cli.Main(ctx, env, os.Args[1:], top.Commands, ray.Commands, report.Commands, host.Commands, lab.Commands)
}

// releaseMachine removes the server's cgroups and unlocks the GPU devices.
func releaseMachine() error {
	cgroup.RemoveCgroups()
	return nvidia.Unlock(nvidiaRoot())
}

func freeRAM() (int64, error) {
	mib, _, err := hostmem.Available(os.DirFS("/"), os.Getpid())
	return mib, err
}
