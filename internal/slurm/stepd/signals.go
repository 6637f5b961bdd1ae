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

// The supervisor and srun set these process names, so that they can be found in /proc. A signal for a job is sent only
// to their descendants. The supervisor and srun forward signals, so including them would signal a program twice.
const (
	supervisorName = "gpupool-job"
	launcherName   = "gpupool-step"
)

func setProcessName(name string) {
	_ = os.WriteFile("/proc/self/comm", []byte(name), 0) // Without /proc, no process is found in any case.
}

// toStep selects the tasks of one step, on a node other than srun's. Their parent there runs as "gpupool slurm _step
// N", and the target is the end of that command line, "_step N".
func toStep(number int) job.SignalTarget {
	return job.SignalTarget(job.StepCommand + " " + strconv.Itoa(number))
}

// inThisMember reports whether a process belongs to the same job, attempt and node (gang member) as this process, by
// comparing their environments. GPUPOOL_DIR distinguishes the tasks of two servers on one machine, but is not enough
// alone, because it is unset in pods.
func inThisMember(pid int) bool {
	env := proc.Environ(pid)
	for _, name := range []string{"GPUPOOL_DIR", "GPUPOOL_TASK", "GPUPOOL_EPOCH", "GPUPOOL_MEMBER"} {
		if program.Getenv(env, name) != os.Getenv(name) {
			return false
		}
	}
	return true
}

// processes lists the PIDs that a signal target selects on this node of the job.
// A batch job's process tree is: supervisor -> batch shell -> srun (the launcher) -> the step's tasks.
func processes(to job.SignalTarget) []int {
	var pids, forwarders []int // forwarders are the supervisor and the launchers.
	for _, pid := range proc.All() {
		name := strings.TrimSpace(proc.Read(pid, "comm"))
		isSupervisorOrLauncher := name == supervisorName || name == launcherName
		if !isSupervisorOrLauncher || !inThisMember(pid) {
			continue
		}
		forwarders = append(forwarders, pid)
		descendants := proc.ScanDescendants(pid)
		switch {
		case to == job.ToAll,
			to == job.ToSteps && name == launcherName,
			isRemoteStep(pid, to):
			pids = append(pids, descendants...)
		case to == job.ToShell && name == supervisorName && len(descendants) > 0:
			pids = append(pids, descendants[0]) // Parents come first, so this is the shell.
		}
	}
	slices.Sort(pids)
	// Exclude the supervisor and srun, except for ToShell: the shell may have exec'd srun as its last command, and srun
	// then forwards the signal.
	return slices.DeleteFunc(slices.Compact(pids), func(pid int) bool { return to != job.ToShell && slices.Contains(forwarders, pid) })
}

// isRemoteStep reports whether a process is the launcher that a target from toStep names. In /proc, each argument of a
// command line ends with a NUL.
func isRemoteStep(pid int, step job.SignalTarget) bool {
	_, args, _ := strings.Cut(proc.Read(pid, "cmdline"), "\x00slurm\x00")
	return strings.ReplaceAll(args, "\x00", " ") == string(step)+" "
}

// catchSignals delivers the signals that are meant for a job's programs.
func catchSignals() chan os.Signal {
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2)
	return signals
}

// SignalNode signals processes on a node of a job. The API's own signal call cannot select a job.SignalTarget, so this
// runs job.SignalCommand on the node.
func SignalNode(ctx context.Context, api *client.Client, id uint64, node int, to job.SignalTarget, sig syscall.Signal) error {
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

// SignalLocal implements job.SignalCommand, which SignalNode runs on the target node.
func SignalLocal(args []string) error {
	if len(args) != 2 {
		return errors.New("expected an audience and a signal")
	}
	sig, ok := job.ParseSignal(args[1])
	if !ok {
		return fmt.Errorf("unknown signal %q", args[1])
	}
	proc.Signal(sig, processes(job.SignalTarget(args[0]))...)
	return nil
}
