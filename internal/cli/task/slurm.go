package task

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/login"
	"github.com/gpupool/gpupool/internal/slurm/commands"
)

// Slurm runs one of Slurm's commands, whose name is args[0], and returns its exit code. main calls it
// without building the command tree, because scripts call these commands in loops.
func Slurm(ctx context.Context, env *cmdenv.Env, args []string) int {
	a := &app{env}
	return commands.CLI{
		Version:    a.Version,
		In:         a.In,
		Out:        a.Out,
		Err:        a.Err,
		Connect:    func() (*client.Client, error) { return a.Connect() },
		HasLogin:   hasLogin,
		Foreground: a.srunForeground,
		Exec:       a.srunExec,
	}.Main(ctx, args)
}

func hasLogin() bool {
	saved, _ := login.DefaultFile().Read() // An unreadable file counts as no login.
	return saved.Current != ""
}

func (a *app) srunForeground(ctx context.Context, api *client.Client, spec apitype.TaskSpec, terminal bool) (int, error) {
	streams := StreamFlags{terminal: terminal && a.ownsTerminal(), input: a.ownsTerminal()}
	if terminal && !streams.terminal {
		a.PrintErrln("srun: warning: --pty has no effect: standard input is not a terminal")
	}
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	return exitCodeOf(Run(ctx, a.Env, api, spec, streams, false /* detach */))
}

func (a *app) srunExec(ctx context.Context, api *client.Client, id uint64, command []string, terminal bool) (int, error) {
	streams := StreamFlags{terminal: terminal, input: a.ownsTerminal()}
	size, err := streams.size(a)
	if err != nil {
		return 0, err
	}
	return exitCodeOf(a.exec(ctx, api, id, 0 /* member */, apitype.Exec{Command: command, Size: size}, streams.hasInput(a)))
}

// ownsTerminal reports whether standard input is a terminal that this process can read without being stopped.
func (a *app) ownsTerminal() bool {
	in := cmdenv.Terminal(a.In)
	if in == nil {
		return false
	}
	// Only the foreground process group may read. The call fails if this is not the controlling terminal, and job
	// control does not apply then.
	group, err := unix.IoctlGetInt(int(in.Fd()), unix.TIOCGPGRP)
	return err != nil || group == syscall.Getpgrp()
}

// exitCodeOf separates a program's exit code from an error that has yet to be reported.
func exitCodeOf(err error) (int, error) {
	if exitErr, ok := errors.AsType[*cmdenv.ExitError](err); ok && exitErr.Err == nil {
		return exitErr.Code, nil
	}
	return 0, err
}

func (a *app) slurmCmd() *cobra.Command {
	c := cmdenv.GroupCmd("slurm", "Slurm's commands: sbatch, srun, salloc, squeue, sacct and others",
		a.slurmLinksCmd("install", "Link the commands' own names to gpupool, unless a real Slurm is installed", "linked", commands.Install),
		a.slurmLinksCmd("remove", "Remove the links that install made", "removed", commands.Remove))
	c.Example = `  gpupool slurm sbatch --gres=gpu:2 train.sh
  sudo gpupool slurm install                   then plain sbatch works, as do submitit and Snakemake`
	for _, command := range commands.Commands() {
		c.AddCommand(&cobra.Command{
			Use:                command.Name,
			Short:              command.Summary,
			DisableFlagParsing: true,
			RunE: func(c *cobra.Command, args []string) error {
				return cmdenv.Exit(Slurm(c.Context(), a.Env, append([]string{command.Name}, args...)))
			},
		})
	}
	return c
}

func (a *app) slurmLinksCmd(name, short, resultVerb string, change func(dir string) ([]string, error)) *cobra.Command {
	return &cobra.Command{
		Use:   name + " [DIRECTORY]",
		Short: short,
		Long:  short + ".\nThe directory defaults to /usr/local/bin.",
		Args:  cobra.MaximumNArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			dir := "/usr/local/bin"
			if len(args) > 0 {
				dir = args[0]
			}
			links, err := change(dir)
			if err != nil {
				return err
			}
			return a.Print(links, func(w io.Writer, _ bool) {
				for _, link := range links {
					fmt.Fprintln(w, resultVerb, link)
				}
				if len(links) == 0 {
					fmt.Fprintln(w, "there are no links to gpupool in that directory")
				}
			})
		},
	}
}

// warnOfDirectives warns that run ignores a script's #SBATCH lines.
func (a *app) warnOfDirectives(spec apitype.TaskSpec) {
	if warning := commands.DirectiveWarning(spec.Command, spec.Dir); warning != "" {
		a.PrintErrf("gpupool: warning: %s\n", warning)
	}
}
