package nvidia

import (
	"path"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// displayPrograms are the programs of a desktop session that NVML may list as compute processes.
// nvidia-smi shows them with type C+G: they open a CUDA context to encode or decode video, or for
// Vulkan. They are always there, so they must not keep a workstation's GPU out of the pool.
var displayPrograms = []string{
	"Xorg", "Xwayland", "gnome-shell", "gnome-remote-desktop-daemon", "gnome-control-center", "gnome-text-editor",
	"mutter-x11-frames", "nautilus", "ptyxis", "xdg-desktop-portal*", "snapd-desktop-integration",
	"kwin_*", "plasmashell", "sddm-greeter*", "krdpserver", "cinnamon", "cosmic-*", "sway", "Hyprland",
	"nxnode.bin", "dcvagent", "rustdesk", "sunshine", "chrome", "chromium", "firefox", "firefox-bin", "steamwebhelper",
}

// commLength is how much of a program's name the kernel keeps in /proc/PID/comm.
const commLength = 15

// ignored reports whether a process belongs to the desktop, or to the list of Options.Ignore. A task's
// own processes are never ignored, whatever they are called.
func ignored(pid int, patterns []string) bool {
	comm := program(pid)
	argv0, _, _ := strings.Cut(strings.ReplaceAll(proc.Read(pid, "cmdline"), "\x00", " "), " ")
	matches := func(pattern string) bool {
		byComm, _ := path.Match(pattern, comm) // New has checked the patterns
		byArgv0, _ := path.Match(pattern, path.Base(argv0))
		return byComm || byArgv0 || len(comm) == commLength && strings.HasPrefix(pattern, comm)
	}
	return (slices.ContainsFunc(displayPrograms, matches) || slices.ContainsFunc(patterns, matches)) && !startedByUs(pid)
}

// dropBystanders removes the processes that are no users of a GPU from a look: MPS servers, and ignored
// programs with their memory.
func dropBystanders(l *protocol.GPUState, patterns []string) {
	l.Procs = slices.DeleteFunc(l.Procs, func(p protocol.Process) bool {
		if strings.HasPrefix(program(p.PID), "nvidia-cuda-mps") {
			return true
		}
		ignored := ignored(p.PID, patterns)
		if ignored && l.UsedMiB > 0 {
			l.UsedMiB = max(l.UsedMiB-max(p.UsedMiB, 0), 0)
		}
		return ignored
	})
}
