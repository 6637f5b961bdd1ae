// Command gpupool turns GPUs into a shared pool. This package parses, wires and
// runs: it alone names the concrete drivers, runners and stores.
//
// It runs once per process; what a server costs as the cluster grows is said by
// the packages that it wires.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/gpupool/gpupool/internal/cli"
	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/cli/lab"
	"github.com/gpupool/gpupool/internal/cli/ray"
	"github.com/gpupool/gpupool/internal/cli/report"
	"github.com/gpupool/gpupool/internal/cli/task"
	"github.com/gpupool/gpupool/internal/cli/top"
	"github.com/gpupool/gpupool/internal/site/checkpoint"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
	"github.com/gpupool/gpupool/internal/site/runner/process"
	"github.com/gpupool/gpupool/internal/slurm/commands"
	release "github.com/gpupool/gpupool/internal/version"
)

// version is set by the linker (see Makefile).
var version = ""

func main() { os.Exit(run()) }

func run() int {
	env := &base.Env{Version: release.Current(version), Out: os.Stdout, Err: os.Stderr, In: os.Stdin}
	if args, ok := commands.Invoked(os.Args); ok {
		return task.Slurm(context.Background(), env, args)
	}
	if len(os.Args) > 1 && os.Args[1] == shimCommand {
		return process.ShimMain(os.Args[2:])
	}
	if len(os.Args) > 1 && os.Args[1] == checkpointCommand {
		return checkpoint.Main(os.Args[2:], os.Stdout, os.Stderr)
	}
	if len(os.Args) > 1 && os.Args[1] == nvmlCommand {
		return nvmlMain(os.Args[2:])
	}
	if len(os.Args) > 1 && os.Args[1] == workerCommand {
		return workerMain(os.Args[2:])
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	host := admin.Host{Serve: serve, Journal: journalTool, Doctor: examine, Unlock: releaseMachine, EmptyMIG: hidden, LeaveCluster: kubernetes.Leave}
	return cli.Main(ctx, env, os.Args[1:], top.Commands, ray.Commands, report.Commands, host.Commands, lab.Commands)
}

// releaseMachine undoes what a server has changed outside its own files.
func releaseMachine() error {
	process.RemoveCgroups()
	return unlock()
}
