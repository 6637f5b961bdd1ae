package commands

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
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/proc"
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

// Audience selects processes of a job.
type Audience string

const (
	ToSteps Audience = "steps" // what srun started
	ToShell Audience = "shell" // only the batch shell
	ToAll   Audience = "all"
)

// toStep selects the tasks of one step, on a node other than srun's.
func toStep(number int) Audience { return Audience(StepCommand + " " + strconv.Itoa(number)) }

// inThisMember reports whether a process belongs to the same member of the same task as this one.
// Pods have no GPUPOOL_DIR, which tells apart the tasks of two servers on one machine.
func inThisMember(pid int) bool {
	env := strings.Split(readProc(pid, "environ"), "\x00")
	return !slices.ContainsFunc([]string{"GPUPOOL_DIR", "GPUPOOL_TASK", "GPUPOOL_EPOCH", "GPUPOOL_MEMBER"}, func(name string) bool { return Getenv(env, name) != os.Getenv(name) })
}

// processes lists the audience's processes on the node that this process belongs to.
func (to Audience) processes() []int {
	var pids, own []int
	for _, pid := range proc.All() {
		name := strings.TrimSpace(readProc(pid, "comm"))
		if name != supervisorName && name != launcherName || !inThisMember(pid) {
			continue
		}
		own = append(own, pid)
		below := proc.Below(pid)
		switch {
		case to == ToAll || to == ToSteps && name == launcherName || isRemoteStep(pid, to):
			pids = append(pids, below...)
		case to == ToShell && name == supervisorName && len(below) > 0:
			pids = append(pids, below[0])
		}
	}
	slices.Sort(pids)
	// A shell may replace itself with its last command. If that is srun, it passes the signal on.
	return slices.DeleteFunc(slices.Compact(pids), func(pid int) bool { return to != ToShell && slices.Contains(own, pid) })
}

func isRemoteStep(pid int, step Audience) bool {
	_, args, _ := strings.Cut(readProc(pid, "cmdline"), "\x00slurm\x00")
	return strings.ReplaceAll(args, "\x00", " ") == string(step)+" "
}

func readProc(pid int, file string) string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	return string(b)
}

func kill(pids []int, sig syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, sig) // It may have ended.
	}
}

// catchSignals delivers the signals that are meant for a job's programs.
func catchSignals() chan os.Signal {
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2)
	return signals
}

// SignalNode signals processes on a node of a job. The API's own signal call cannot select an audience,
// so this runs signalCommand there.
func SignalNode(ctx context.Context, api *client.Client, id uint64, node int, to Audience, sig syscall.Signal) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	var said strings.Builder
	command := []string{self, "slurm", SignalCommand, string(to), strconv.Itoa(int(sig))}
	exit, err := api.Exec(ctx, id, node, apitype.Exec{Command: command}, client.Streams{Out: io.Discard, Err: &said})
	if err == nil && exit.Code != 0 {
		return fmt.Errorf("exit code %d: %s", exit.Code, strings.TrimSpace(said.String()))
	}
	return err
}

func SignalLocal(args []string) error {
	if len(args) != 2 {
		return errors.New("expected an audience and a signal")
	}
	sig, ok := ParseSignal(args[1])
	if !ok {
		return fmt.Errorf("unknown signal %q", args[1])
	}
	kill(Audience(args[0]).processes(), sig)
	return nil
}

// ParseSignal reads a number, or a name with or without SIG.
func ParseSignal(text string) (syscall.Signal, bool) {
	if n, err := strconv.Atoi(text); err == nil {
		return syscall.Signal(n), n > 0 && n <= 64
	}
	sig := unix.SignalNum("SIG" + strings.TrimPrefix(strings.ToUpper(text), "SIG"))
	return sig, sig != 0
}

// TimeSignal is the value of --signal: a warning before the time limit.
type TimeSignal struct {
	signal syscall.Signal
	to     Audience
	lead   time.Duration
}

func ParseTimeSignal(text string) (TimeSignal, error) {
	s := TimeSignal{to: ToSteps, lead: time.Minute}
	flags, rest, flagged := strings.Cut(strings.ToUpper(text), ":")
	if !flagged {
		flags, rest = "", flags
	}
	if strings.Contains(flags, "B") {
		s.to = ToShell
	}
	name, seconds, timed := strings.Cut(rest, "@")
	n, err := strconv.ParseUint(seconds, 10, 16)
	if timed {
		s.lead = time.Duration(n) * time.Second
	}
	var ok bool
	s.signal, ok = ParseSignal(name)
	if !ok || timed && err != nil || strings.Trim(flags, "BR") != "" {
		return s, BadOption("Invalid --signal specification %q: expected [B:]SIGNAL[@SECONDS], such as USR1@90", text)
	}
	return s, nil
}
