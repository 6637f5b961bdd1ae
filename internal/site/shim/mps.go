package shim

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// mpsDeadline limits the total time spent on MPS control commands before a signal is sent.
const mpsDeadline = 5 * time.Second

// terminateMPSClients ends the GPU work of the task's processes that sig is about to kill. A client that
// dies with work in flight can leave the MPS server and its other clients in an undefined state, unless
// terminate_client has returned first (NVIDIA's MPS guide, "Client Early Termination"). A process that
// handles the signal keeps its CUDA context, so that it can write a checkpoint.
func (s *shim) terminateMPSClients(sig syscall.Signal, recipients func(syscall.Signal) []int) {
	mps := s.launch.Spec.MPS
	if mps == nil || s.mpsTerminated {
		return
	}
	s.mpsTerminated = sig == syscall.SIGKILL // SIGKILL is sent repeatedly; terminate the clients only once.
	victims := slices.DeleteFunc(recipients(sig), func(pid int) bool { return proc.CatchesOrIgnores(pid, sig) })
	if len(victims) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), mpsDeadline)
	defer cancel()
	for _, server := range queryMPS(ctx, mps, "get_server_list") {
		for _, client := range queryMPS(ctx, mps, fmt.Sprint("get_client_list ", server)) {
			if slices.Contains(victims, client) {
				queryMPS(ctx, mps, fmt.Sprint("terminate_client ", server, " ", client))
			}
		}
	}
}

// stopRecipients lists the processes that a stop signal reaches (see signalAll): all descendants of the shim, which
// supervises the task, or only the program's first process (the leader).
func (s *shim) stopRecipients(sig syscall.Signal) []int {
	switch {
	case !s.leaderOnly(sig):
		return proc.ScanDescendants(os.Getpid())
	case !s.inContainer():
		return []int{s.childPID}
	}
	first, _ := protocol.ContainerPID(s.launch.Container.PIDFile)
	return []int{first}
}

// signalRecipients lists the processes that a signal from the task's user reaches. Outside a container, they are the
// program's process group.
func (s *shim) signalRecipients(sig syscall.Signal) []int {
	if s.inContainer() {
		return s.stopRecipients(sig)
	}
	return slices.DeleteFunc(proc.ScanDescendants(os.Getpid()), func(pid int) bool {
		group, err := syscall.Getpgid(pid)
		return err != nil || group != s.childPID
	})
}

// queryMPS sends a command to the daemon and returns the numbers in its answer. The exit status is not
// available, because the shim reaps all its children in one place.
func queryMPS(ctx context.Context, mps *driver.MPS, command string) (numbers []int) {
	cmd := exec.CommandContext(ctx, mps.Control)
	cmd.Env = append(os.Environ(), "CUDA_MPS_PIPE_DIRECTORY="+mps.Pipe)
	cmd.Stdin = strings.NewReader(command + "\n")
	cmd.Stderr = os.Stderr
	cmd.WaitDelay = time.Second
	out, _ := cmd.Output()
	if ctx.Err() != nil {
		fmt.Fprintf(os.Stderr, "the MPS daemon did not answer %q within %s\n", command, mpsDeadline)
	}
	for line := range strings.Lines(string(out)) {
		if n, err := strconv.Atoi(strings.TrimSpace(line)); err == nil {
			numbers = append(numbers, n)
		}
	}
	return numbers
}
