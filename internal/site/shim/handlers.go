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
// so the rest gets the signal only once they have exited.

var (
	shells = lazyregexp.New(`^((ba|da|a|k|z|c|tc|fi)?sh|busybox)$`)
	// These catch the signal only to pass it on, and do harm on the way. For example, micromamba kills its child after
	// 3 s. torchrun does so after 30 s, and signals the data loaders too.
	launchers = lazyregexp.New(`^(torchrun|torch\.distributed\..*|accelerate|deepspeed(\..*)?|(micro)?mamba|conda|uv|pixi|timeout|mpirun|mpiexec)$`)
)

const (
	handlerPollInterval = 50 * time.Millisecond
	maxDrainPolls       = 20 // A process that stays busy for longer does more than copy output.
)

// firstStage is the state of a stop while only the handlers have got the signal.
type firstStage struct {
	handlers     []int // those that still run
	handlerTimer <-chan time.Time
	drainPolls   int // polls since the last handler exited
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
	var scripts []int
	s.handlers, scripts = findHandlers(all, sig)
	if len(s.handlers) == 0 {
		return false
	}
	// A script must neither go on to its next command nor exit, which would end its container or hang up its terminal.
	proc.Signal(syscall.SIGSTOP, scripts...)
	proc.Signal(sig, s.handlers...)
	proc.Signal(syscall.SIGCONT, slices.DeleteFunc(all, func(pid int) bool { return slices.Contains(scripts, pid) })...)
	s.handlerTimer = time.After(handlerPollInterval)
	return true
}

// pollHandlers begins the second stage once the last handler has exited, and its output has left the pipes.
func (s *shim) pollHandlers() {
	s.handlers = slices.DeleteFunc(s.handlers, func(pid int) bool { return !proc.Alive(pid) })
	if len(s.handlers) == 0 {
		if s.drainPolls++; s.drainPolls > maxDrainPolls || !slices.ContainsFunc(s.descendants(os.Getpid()), proc.HasActiveThread) {
			s.signalRest(s.lastSignal)
			return
		}
	}
	s.handlerTimer = time.After(handlerPollInterval)
}

// findHandlers returns the handlers among processes that are listed parents first, and the shells that started them.
func findHandlers(all []int, sig syscall.Signal) (handlers, scripts []int) {
	shellsAbove, underHandler := map[int][]int{}, map[int]bool{}
	for _, pid := range all {
		parent, forked := proc.Parent(pid)
		shellsAbove[pid], underHandler[pid] = shellsAbove[parent], underHandler[parent]
		// The program is named by the first word, or by the second if the first is an interpreter.
		words := slices.DeleteFunc(strings.Split(proc.Read(pid, "cmdline"), "\x00"), func(w string) bool { return strings.HasPrefix(w, "-") })
		words = append(words, "", "")
		switch first, second := filepath.Base(words[0]), filepath.Base(words[1]); {
		case shells().MatchString(first):
			if !underHandler[pid] { // A handler may be waiting for its own shells.
				shellsAbove[pid] = append(slices.Clip(shellsAbove[pid]), pid)
			}
		case launchers().MatchString(first), launchers().MatchString(second):
		case forked && underHandler[pid]: // It has only inherited its handler.
		case proc.Read(pid, "comm") == "pt_data_worker\n": // PyTorch's loaders catch SIGTERM only to die of it.
		case proc.Catches(pid, sig):
			underHandler[pid] = true
			handlers, scripts = append(handlers, pid), append(scripts, shellsAbove[pid]...)
		}
	}
	return handlers, scripts
}
