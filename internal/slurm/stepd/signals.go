package stepd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// The supervisor and srun take these process names. A signal for a job goes to their descendants, and
// not to them, so that no program gets it twice.
const (
	supervisorName = "gpupool-job"
	launcherName   = "gpupool-step"
)

func setProcessName(name string) {
	_ = os.WriteFile("/proc/self/comm", []byte(name), 0) // Without /proc, no process is found in any case.
}

// toStep selects the tasks of one step, on a node other than srun's.
func toStep(number int) job.Audience {
	return job.Audience(job.StepCommand + " " + strconv.Itoa(number))
}

// inThisMember reports whether a process belongs to the same member of the same task as this one.
// Pods have no GPUPOOL_DIR, which tells apart the tasks of two servers on one machine.
func inThisMember(pid int) bool {
	env := proc.Environ(pid)
	return !slices.ContainsFunc([]string{"GPUPOOL_DIR", "GPUPOOL_TASK", "GPUPOOL_EPOCH", "GPUPOOL_MEMBER"}, func(name string) bool { return program.Getenv(env, name) != os.Getenv(name) })
}

// processes lists the audience's processes on the node that this process belongs to.
func processes(to job.Audience) []int {
	var pids, own []int
	for _, pid := range proc.All() {
		name := strings.TrimSpace(proc.Read(pid, "comm"))
		if name != supervisorName && name != launcherName || !inThisMember(pid) {
			continue
		}
		own = append(own, pid)
		below := proc.Below(pid)
		switch {
		case to == job.ToAll || to == job.ToSteps && name == launcherName || isRemoteStep(pid, to):
			pids = append(pids, below...)
		case to == job.ToShell && name == supervisorName && len(below) > 0:
			pids = append(pids, below[0])
		}
	}
	slices.Sort(pids)
	// A shell may replace itself with its last command. If that is srun, it passes the signal on.
	return slices.DeleteFunc(slices.Compact(pids), func(pid int) bool { return to != job.ToShell && slices.Contains(own, pid) })
}

func isRemoteStep(pid int, step job.Audience) bool {
	_, args, _ := strings.Cut(proc.Read(pid, "cmdline"), "\x00slurm\x00")
	return strings.ReplaceAll(args, "\x00", " ") == string(step)+" "
}

// catchSignals delivers the signals that are meant for a job's programs.
func catchSignals() chan os.Signal {
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2)
	return signals
}

// SignalNode signals processes on a node of a job. The API's own signal call cannot select an audience,
// so this runs job.SignalCommand there.
func SignalNode(ctx context.Context, api *client.Client, id uint64, node int, to job.Audience, sig syscall.Signal) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	var stderr strings.Builder
	command := []string{self, "slurm", job.SignalCommand, string(to), strconv.Itoa(int(sig))}
	exit, err := api.Exec(ctx, id, node, apitype.Exec{Command: command}, client.Streams{Out: io.Discard, Err: &stderr})
	if err == nil && exit.Code != 0 {
		return fmt.Errorf("exit code %d: %s", exit.Code, strings.TrimSpace(stderr.String()))
	}
	return err
}

// SignalLocal is the other end of SignalNode.
func SignalLocal(args []string) error {
	if len(args) != 2 {
		return errors.New("expected an audience and a signal")
	}
	sig, ok := job.ParseSignal(args[1])
	if !ok {
		return fmt.Errorf("unknown signal %q", args[1])
	}
	proc.Signal(sig, processes(job.Audience(args[0]))...)
	return nil
}
