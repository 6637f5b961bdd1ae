package nvidia

import (
	"cmp"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// A GPU is cordoned while a process that gpupool did not start runs on it, with that process as the reason.
// Tasks that are on the GPU keep running.

// lingers is how long the cordon outlasts such a process, because most are restarted at once.
const lingers = time.Minute

// outsiders returns the reason to cordon a GPU for processes that do not belong there, or "".
func (o occupancy) outsiders(c *card, l *protocol.GPUState, now time.Time) string {
	procs, alone := allProcs(l), len(o.parts) == 0
	strays := o.strays(procs)
	procs = slices.DeleteFunc(procs, func(p protocol.Process) bool {
		// A process may exit at any moment, so these follow the order of its life.
		return isStray(strays, p) || !alone && startedByUs(p.PID) || exiting(p.PID) || !alone && started(p.PID) == 0
	})
	switch {
	case len(procs) > 0:
		c.others, c.othersUntil = whose(procs)+" not through gpupool", now.Add(lingers)
		return c.others
	case alone && len(strays) > 0:
		return fmt.Sprintf("task %d runs %s on it (pid %d) without holding it", strays[0].Owner.Task, program(strays[0].PID), strays[0].PID)
	case now.Before(c.othersUntil):
		return c.others
	}
	return ""
}

// exiting reports whether a process is on its way out. Its environment is gone by then, so a task's own process
// that NVML listed a moment ago would look like a stranger's.
func exiting(pid int) bool {
	const pfExiting = 0x4 // in the flags of /proc/PID/stat; include/linux/sched.h
	f := proc.Stat(pid)
	if len(f) < 7 {
		return false
	}
	flags, err := strconv.ParseUint(f[6], 10, 64)
	return err == nil && flags&pfExiting != 0
}

// allProcs lists the processes on a GPU and on its MIG instances.
func allProcs(l *protocol.GPUState) []protocol.Process {
	procs := slices.Clone(l.Procs)
	for _, g := range l.GIs {
		procs = append(procs, g.Procs...)
	}
	return procs
}

// strays picks the processes of tasks that hold nothing of a GPU. Only a task that is not fenced can have
// such processes.
func (o occupancy) strays(procs []protocol.Process) (strays []driver.Stray) {
	for _, p := range procs {
		owner, ours := ownerOfProcess(p.PID)
		if ours && !slices.ContainsFunc(o.parts, func(r *record) bool { return r.Owner.Task == owner.Task }) {
			strays = append(strays, driver.Stray{Owner: owner, PID: p.PID})
		}
	}
	return strays
}

func isStray(strays []driver.Stray, p protocol.Process) bool {
	return slices.ContainsFunc(strays, func(s driver.Stray) bool { return s.PID == p.PID })
}

// withoutStrays drops the processes of tasks other than o's: they must not keep o from releasing its slice.
func withoutStrays(o work.Owner, procs []protocol.Process) []protocol.Process {
	return slices.DeleteFunc(slices.Clone(procs), func(p protocol.Process) bool {
		owner, ours := ownerOfProcess(p.PID)
		return ours && owner.Task != o.Task
	})
}

// startedByUs reports whether gpupool started a process, or one of its ancestors.
func startedByUs(pid int) bool {
	_, ours := ownerOfProcess(pid)
	return ours
}

// ownerOfProcess returns the owner that a process, or its nearest ancestor, was started for. A task that was
// parked holds its slices under a later epoch. Tasks without GPUs and commands under a lease have no
// partVar, or that of the task that took the lease.
func ownerOfProcess(pid int) (o work.Owner, ours bool) {
	for ; pid > 1; pid = parent(pid) {
		name := environ(pid, partVar)
		if task := environ(pid, "GPUPOOL_TASK"); task != "" {
			name = task + "." + environ(pid, "GPUPOOL_EPOCH") + "." + cmp.Or(environ(pid, "GPUPOOL_MEMBER"), "0")
		}
		// A program can overwrite its environment, as setproctitle does, but it always descends from its shim.
		if _, dir, isShim := strings.Cut(proc.Read(pid, "cmdline"), "\x00__shim\x00"); isShim {
			name = filepath.Base(dir)
		}
		if n, _ := fmt.Sscanf(name, "%d.%d.%d", &o.Task, &o.Epoch, &o.Member); n == 3 {
			return o, true
		}
	}
	return work.Owner{}, false
}

// parent is the process that is above another; 0 = not known.
func parent(pid int) int {
	f := proc.Stat(pid)
	if len(f) < 2 {
		return 0
	}
	n, _ := strconv.Atoi(f[1]) // The kernel writes a number.
	return n
}

// whose names the users of some processes and what they run.
func whose(procs []protocol.Process) string {
	const most = 3
	var out []string
	for i, p := range procs {
		if i == most {
			out = append(out, fmt.Sprintf("%d more", len(procs)-most))
			break
		}
		out = append(out, fmt.Sprintf("%s runs %s on it (pid %d)", userOf(p.PID), program(p.PID), p.PID))
	}
	return strings.Join(out, ", ")
}

// userOf is the name of a process's user.
func userOf(pid int) string {
	uid, known := uidOf(pid)
	if !known {
		return "someone"
	}
	if u, err := user.LookupId(strconv.FormatUint(uint64(uid), 10)); err == nil {
		return u.Username
	}
	return fmt.Sprint("user ", uid)
}

// uidOf is the number of that user.
func uidOf(pid int) (uid uint32, known bool) {
	var st syscall.Stat_t
	err := syscall.Stat(proc.Path(pid, ""), &st)
	return st.Uid, err == nil
}

// program is the short name of what a process runs.
func program(pid int) string {
	b, err := os.ReadFile(proc.Path(pid, "comm"))
	if err != nil {
		return "a program"
	}
	return strings.TrimSpace(strings.ToValidUTF8(string(b), "?"))
}
