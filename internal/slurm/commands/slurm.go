// Package commands implements Slurm's user commands as clients of gpupool's HTTP API (docs/slurm.md).
// They run as the user who calls them.
//
// A job is an ordinary task that runs this binary as a supervisor (package stepd). The server's only knowledge of Slurm
// is the admin's aliases for partitions, GPU types and constraints (site.go), and which partition a task is in (package
// gputype). A submission is at most three API calls, and a listing is one call per page of tasks.
//
// Formats, messages and exit codes follow the manual pages and the observed behaviour of Slurm 22.05.
package commands

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/term"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
	"github.com/gpupool/gpupool/internal/slurm/stepd"
)

// slurmVersion is the version of Slurm that the commands imitate.
const slurmVersion = "22.05.8"

// CLI holds the dependencies that gpupool's own command line provides.
type CLI struct {
	Version string
	In      io.Reader
	Out     io.Writer
	Err     io.Writer

	// Connect returns a client of the server.
	Connect func() (*client.Client, error)
	// HasLogin reports whether gpupool login has saved a login in the user's home directory.
	HasLogin func() bool
	// Foreground runs a task like gpupool run, and returns its exit code.
	Foreground func(ctx context.Context, api *client.Client, spec apitype.TaskSpec, terminal bool) (int, error)
	// Exec runs a command inside a running task like gpupool exec, and returns its exit code.
	Exec func(ctx context.Context, api *client.Client, id uint64, command []string, terminal bool) (int, error)
}

// Command describes one of Slurm's commands.
type Command struct {
	Name    string
	Summary string

	operands string
	options  string // see newOptionTable
	run      func(*invocation, context.Context, job.Options, []string) error
}

// Commands lists the commands that users call.
func Commands() []Command {
	return []Command{
		{"sbatch", "Submit a batch script", "[SCRIPT [ARG...]]", sbatchOptions, (*invocation).sbatch},
		{"srun", "Run a command as a job, or as a step of the current job", "COMMAND [ARG...]", srunOptions, (*invocation).srun},
		{"salloc", "Allocate resources, and run a shell or a command in the allocation", "[COMMAND [ARG...]]", sallocOptions, (*invocation).salloc},
		{"squeue", "List pending and running jobs", "[JOB,...]", squeueOptions, (*invocation).squeue},
		{"scancel", "Cancel or signal jobs", "[JOB...]", scancelOptions, (*invocation).scancel},
		{"sacct", "List current and past jobs", "", sacctOptions, (*invocation).sacct},
		{"sinfo", "List partitions (pools) and nodes (hosts)", "", sinfoOptions, (*invocation).sinfo},
		{"scontrol", "Show, hold, release, requeue or update jobs", scontrolOperands, scontrolOptions, (*invocation).scontrol},
		{"sacctmgr", "List accounts (teams) and their users (tenants)", sacctmgrOperands, sacctmgrOptions, (*invocation).sacctmgr},
	}
}

func findCommand(name string) (Command, bool) {
	all := Commands()
	i := slices.IndexFunc(all, func(c Command) bool { return c.Name == name })
	if i < 0 {
		return Command{}, false
	}
	return all[i], true
}

// Invoked reports whether a process's arguments call one of the commands, through a link or as
// gpupool slurm NAME. It returns them with the command's name first.
func Invoked(argv []string) ([]string, bool) {
	if len(argv) == 0 {
		return nil, false
	}
	if c, linked := findCommand(filepath.Base(argv[0])); linked {
		return append([]string{c.Name}, argv[1:]...), true
	}
	if len(argv) < 3 || argv[1] != "slurm" {
		return nil, false
	}
	_, known := findCommand(argv[2])
	return argv[2:], known ||
		slices.Contains([]string{job.SupervisorCommand, job.MailCommand, job.JoinCommand, job.StepCommand, job.SignalCommand}, argv[2])
}

// invocation is one run of a command.
type invocation struct {
	*console.Console
	cli CLI
}

// inJob returns the implementation of the commands that run inside a job.
func (inv *invocation) inJob() *stepd.Program {
	p := &stepd.Program{Console: inv.Console}
	for _, command := range Commands() {
		p.Commands = append(p.Commands, command.Name)
	}
	return p
}

// Main runs the command that args names first, and returns its exit code.
func (c CLI) Main(ctx context.Context, args []string) int {
	in := &invocation{&console.Console{Name: args[0], In: c.In, Out: c.Out, Err: c.Err, Connect: c.Connect}, c}
	return in.Report(in.dispatch(ctx, args[1:]))
}

// dispatch runs the command named by inv.Name. The first switch handles the internal commands that jobs run. Each of
// them takes the name of the corresponding Slurm program, for its messages.
func (inv *invocation) dispatch(ctx context.Context, args []string) error {
	switch inv.Name {
	case job.SupervisorCommand:
		inv.Name = "slurmstepd"
		return inv.inJob().Supervise(ctx, args)
	case job.MailCommand:
		inv.Name = "slurmctld"
		return inv.mailEnd(ctx, args)
	case job.JoinCommand:
		inv.Name = "srun"
		return inv.inJob().Join(ctx, args)
	case job.StepCommand:
		inv.Name = "srun"
		return inv.inJob().RunRemoteStep(ctx)
	case job.SignalCommand:
		inv.Name = "scancel"
		return stepd.SignalLocal(args)
	}
	command, known := findCommand(inv.Name)
	if !known {
		return errors.New("not a Slurm command that gpupool has: see gpupool slurm --help")
	}
	submits := inv.Name == "sbatch" || inv.Name == "srun" || inv.Name == "salloc"
	table := newOptionTable(command.options + " h,help usage V,version")
	// In a submission the first operand ends the options, because the rest belongs to the user's command.
	opts, operands, err := table.parse(args, !submits /* interspersed */)
	switch {
	case err != nil && submits:
		return console.BadOption("%s; see %s --help", err, inv.Name)
	case err != nil:
		return fmt.Errorf("%w; see %s --help", err, inv.Name)
	case opts.Has("help") || opts.Has("usage"):
		fmt.Fprintf(inv.Out, "%s. This is gpupool's %s: see docs/slurm.md.\n\nUsage: %s\n\nOptions:\n%s",
			command.Summary, inv.Name, strings.TrimSpace(inv.Name+" [OPTION...] "+command.operands), table.help())
		return nil
	case opts.Has("version"):
		fmt.Fprintf(inv.Out, "slurm %s (gpupool %s)\n", slurmVersion, inv.cli.Version)
		return nil
	case len(operands) > 0 && command.operands == "":
		return fmt.Errorf("unexpected argument %q; see %s --help", operands[0], inv.Name)
	}
	if name := opts.Get("clusters"); name != "" && name != "all" && name != job.ClusterName {
		inv.Warnf("--clusters=%s has no effect: the only cluster is %s", name, job.ClusterName)
	}
	return command.run(inv, ctx, opts, operands)
}

func isTerminal(stream any) bool {
	f, isFile := stream.(*os.File)
	return isFile && term.IsTerminal(int(f.Fd()))
}
