package nvidia

import (
	"path"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// A desktop's programs open a compute context to encode or decode video, or for Vulkan, and nvidia-smi shows them
// with type C+G. They are always there, so they must not keep a workstation's GPU out of the pool.
const (
	desktopMiB    = 1024 // the most that such a program holds; a renderer or a game takes more
	negligibleMiB = 32   // less than a CUDA context, so a process of any type runs no kernels with it
)

// commLength is how much of a program's name the kernel keeps in /proc/PID/comm.
const commLength = 15

// ignored reports whether a process belongs to the desktop, or to the list of Options.Ignore. A task's
// own processes are never ignored, whatever they are called.
func ignored(p protocol.Process, patterns []string) bool {
	comm := program(p.PID)
	argv0, _, _ := strings.Cut(strings.ReplaceAll(proc.Read(p.PID, "cmdline"), "\x00", " "), " ")
	matches := func(pattern string) bool {
		byComm, _ := path.Match(pattern, comm) // New has checked the patterns
		byArgv0, _ := path.Match(pattern, path.Base(argv0))
		return byComm || byArgv0 || len(comm) == commLength && strings.HasPrefix(pattern, comm)
	}
	desktop := p.Graphics && p.UsedMiB <= desktopMiB || p.UsedMiB > 0 && p.UsedMiB < negligibleMiB
	return (desktop || slices.ContainsFunc(patterns, matches)) && !startedByUs(p.PID)
}

// dropBystanders removes the processes that are no users of a GPU from a look: MPS servers, and ignored
// programs with their memory.
func dropBystanders(l *protocol.GPUState, patterns []string) {
	l.Procs = slices.DeleteFunc(l.Procs, func(p protocol.Process) bool {
		if strings.HasPrefix(program(p.PID), "nvidia-cuda-mps") {
			return true
		}
		ignored := ignored(p, patterns)
		if ignored && l.UsedMiB > 0 {
			l.UsedMiB = max(l.UsedMiB-max(p.UsedMiB, 0), 0)
		}
		return ignored
	})
}
