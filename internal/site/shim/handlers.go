package shim

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// By default a stop has two stages. First the signal goes to the handlers: the processes that catch it in order to
// write a checkpoint. They may need the rest of the task for that, such as their data loaders or a tee on their output,
// so the rest gets the signal only once they have exited. The drivers, which are the processes that started a handler
// and are none themselves, are frozen meanwhile. They would take a handler's exit for the end of its work.

var (
	shells = lazyregexp.New(`^((ba|da|a|k|z|c|tc|fi)?sh|busybox)$`)
	// These run one step after another, and catch the signal only to clean up.
	stepRunners = lazyregexp.New(`^(g?make|ninja|just|parallel|snakemake)$`)
	// These catch the signal only to pass it on, and do harm on the way. For example, micromamba kills its child after
	// 3 s. torchrun does so after 30 s, and signals the data loaders too. They have no next step, and are not
	// frozen, because their workers may need them to save.
	launchers = lazyregexp.New(`^(torchrun|torch\.distributed\..*|accelerate|deepspeed(\..*)?|(micro)?mamba|conda|uv|pixi|timeout|mpirun|mpiexec)$`)
)

const (
	handlerPollInterval = 50 * time.Millisecond
	maxDrainPolls       = 20 // A process that stays busy for longer does more than copy output.
)

// firstStage is the state of a stop while only the handlers have got the signal.
type firstStage struct {
	handlers     []int          // those that still run
	drivers      []frozenDriver // parents first
	handlerTimer <-chan time.Time
	drainPolls   int // polls since the last handler exited
}

// frozenDriver is a process that must not see its handlers exit before it has got the signal itself.
type frozenDriver struct {
	pid      int
	handlers []int // its descendants among them
	isShell  bool
	awaited  bool // a handler has started it, and may be waiting for it
}

// signalHandlers begins the first stage, and reports whether the member has any handler.
func (s *shim) signalHandlers(sig syscall.Signal) bool {
	root := os.Getpid()
	if s.inContainer() {
		root = s.containerInit()
	}
	if root == 0 || s.launch.Spec.SignalLeaderOnly || s.launch.Spec.SignalAll {
		return false
	}
	all := proc.ScanDescendants(root)
	s.handlers, s.drivers = findHandlers(all, sig)
	if len(s.handlers) == 0 {
		return false
	}
	var frozen []int
	for _, d := range s.drivers {
		frozen = append(frozen, d.pid)
	}
	// A driver must neither go on to its next command nor exit, which would end its container or hang up its terminal.
	proc.Signal(syscall.SIGSTOP, frozen...)
	proc.Signal(sig, s.handlers...)
	proc.Signal(syscall.SIGCONT, slices.DeleteFunc(all, func(pid int) bool { return slices.Contains(frozen, pid) })...)
	s.handlerTimer = time.After(handlerPollInterval)
	return true
}

// pollHandlers begins the second stage once the last handler has exited, and its output has left the pipes.
func (s *shim) pollHandlers() {
	s.handlers = slices.DeleteFunc(s.handlers, func(pid int) bool { return !proc.Alive(pid) })
	s.drivers = slices.DeleteFunc(s.drivers, func(d frozenDriver) bool {
		if !d.awaited || len(s.handlers) == 0 || slices.ContainsFunc(d.handlers, proc.Alive) {
			d.readOutput()
			return false
		}
		d.killIfDeaf(s.lastSignal)
		proc.Signal(s.lastSignal, d.pid)
		proc.Signal(syscall.SIGCONT, d.pid)
		return true
	})
	if len(s.handlers) == 0 {
		if s.drainPolls++; s.drainPolls > maxDrainPolls || !slices.ContainsFunc(s.descendants(os.Getpid()), proc.HasActiveThread) {
			for _, d := range s.drivers {
				d.killIfDeaf(s.lastSignal)
			}
			s.signalRest(s.lastSignal)
			return
		}
	}
	s.handlerTimer = time.After(handlerPollInterval)
}

// killIfDeaf kills a driver that ignores the stop signal, because it would go on to its next step.
func (d frozenDriver) killIfDeaf(sig syscall.Signal) {
	if proc.CatchesOrIgnores(d.pid, sig) && !proc.Catches(d.pid, sig) {
		proc.Signal(syscall.SIGKILL, d.pid)
	}
}

// readOutput lets a driver run for a moment if one of its handlers is blocked on a full pipe, which the driver may be
// the reader of. The handlers are frozen for that moment, so that none exits. A shell with job control would take that
// for the end of a command.
func (d frozenDriver) readOutput() {
	const moment = 10 * time.Millisecond
	blocked := func(pid int) bool { return strings.Contains(proc.Read(pid, "wchan"), "pipe_w") }
	if d.isShell || !slices.ContainsFunc(d.handlers, blocked) {
		return
	}
	proc.Signal(syscall.SIGSTOP, d.handlers...)
	defer proc.Signal(syscall.SIGCONT, d.handlers...)
	time.Sleep(moment)
	if !slices.ContainsFunc(d.handlers, func(pid int) bool { return proc.State(pid) != "T" }) {
		proc.Signal(syscall.SIGCONT, d.pid)
		time.Sleep(moment)
		proc.Signal(syscall.SIGSTOP, d.pid)
	}
}

// findHandlers returns the handlers among processes that are listed parents first, and their drivers.
func findHandlers(all []int, sig syscall.Signal) (handlers []int, drivers []frozenDriver) {
	driversAbove, underHandler := map[int][]int{}, map[int]bool{} // The former holds indexes into drivers.
	for _, pid := range all {
		parent, forked := proc.Parent(pid)
		driversAbove[pid], underHandler[pid] = driversAbove[parent], underHandler[parent]
		// The program is named by the first word, or by the second if the first is an interpreter.
		words := slices.DeleteFunc(strings.Split(proc.Read(pid, "cmdline"), "\x00"), func(w string) bool { return strings.HasPrefix(w, "-") })
		words = append(words, "", "")
		first, second := filepath.Base(words[0]), filepath.Base(words[1])
		isShell, interpreted := shells().MatchString(first), strings.HasPrefix(first, "python") || first == "perl"
		runsSteps := isShell || stepRunners().MatchString(first) || interpreted && stepRunners().MatchString(second)
		switch catches := proc.Catches(pid, sig); {
		case launchers().MatchString(first), !runsSteps && catches && launchers().MatchString(second):
		case runsSteps || !catches:
			driversAbove[pid] = append(slices.Clip(driversAbove[pid]), len(drivers))
			drivers = append(drivers, frozenDriver{pid: pid, isShell: isShell, awaited: underHandler[pid]})
		case forked && underHandler[pid]: // It has only inherited its handler.
		case proc.Read(pid, "comm") == "pt_data_worker\n": // PyTorch's loaders catch SIGTERM only to die of it.
		default:
			handlers, underHandler[pid] = append(handlers, pid), true
			for _, i := range driversAbove[pid] {
				drivers[i].handlers = append(drivers[i].handlers, pid)
			}
		}
	}
	return handlers, slices.DeleteFunc(drivers, func(d frozenDriver) bool { return len(d.handlers) == 0 })
}
