package nvidia

import (
	"path"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// Desktop applications open a compute context for video encoding, decoding or Vulkan, and nvidia-smi shows them with
// type C+G. They run all the time, so they must not keep a workstation's GPU out of the pool.
const (
	maxDesktopMiB = 1024 // GPU memory of a desktop application; a renderer or a game uses more
	negligibleMiB = 32   // less than a CUDA context needs, so such a process cannot be running kernels
)

// commLength is how much of a program's name the kernel keeps in /proc/PID/comm.
const commLength = 15

// isIgnored reports whether a process belongs to the desktop, or to the list of Options.Ignore. A task's
// own processes are never ignored, whatever they are called.
func isIgnored(p protocol.Process, patterns []string) bool {
	comm := processName(p.PID)
	argv0, _, _ := strings.Cut(strings.ReplaceAll(proc.Read(p.PID, "cmdline"), "\x00", " "), " ")
	matches := func(pattern string) bool {
		byComm, _ := path.Match(pattern, comm) // New has checked the patterns
		byArgv0, _ := path.Match(pattern, path.Base(argv0))
		byTruncatedComm := len(comm) == commLength && strings.HasPrefix(pattern, comm)
		return byComm || byArgv0 || byTruncatedComm
	}
	// UsedMiB is -1 if NVML does not report it, so a graphics process of unknown size counts as part of the desktop.
	desktop := p.Graphics && p.UsedMiB <= maxDesktopMiB ||
		p.UsedMiB > 0 && p.UsedMiB < negligibleMiB
	return (desktop || slices.ContainsFunc(patterns, matches)) && !startedByUs(p.PID)
}

// dropIgnoredProcesses removes MPS servers and ignored programs from a GPU's state, and subtracts the memory of the
// latter.
func dropIgnoredProcesses(state *protocol.GPUState, patterns []string) {
	state.Procs = slices.DeleteFunc(state.Procs, func(p protocol.Process) bool {
		if strings.HasPrefix(processName(p.PID), "nvidia-cuda-mps") {
			return true
		}
		ignored := isIgnored(p, patterns)
		if ignored && state.UsedMiB > 0 {
			state.UsedMiB = max(state.UsedMiB-max(p.UsedMiB, 0), 0)
		}
		return ignored
	})
}
