package shim

import (
	"errors"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// becomeSubreaper makes the shim the parent of its orphaned descendants.
func becomeSubreaper() {
	unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) //nolint:errcheck // It cannot fail since Linux 3.4
}

// hasChildren reports whether the shim may have a child. Without one it has no descendants either,
// because it adopts their orphans.
func hasChildren() bool {
	var info unix.Siginfo
	return !errors.Is(unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT|unix.WALL, nil), unix.ECHILD)
}

// closeOnExec keeps the program from inheriting any descriptor but the standard three. It marks them one
// by one, because close_range can only do that from Linux 5.11.
func closeOnExec() {
	files, _ := os.ReadDir("/proc/self/fd")
	for _, f := range files {
		if fd, err := strconv.Atoi(f.Name()); err == nil && fd > 2 {
			unix.CloseOnExec(fd)
		}
	}
}

// sysProcAttr starts a program in a new process group and in a cgroup, and kills it when the shim exits.
func sysProcAttr(cg *cgroup.Group) *syscall.SysProcAttr {
	a := &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if fd := cg.FD(); fd >= 0 {
		a.UseCgroupFD = true
		a.CgroupFD = fd
	}
	return a
}

// noNewPrivileges disables setuid programs and file capabilities for this thread and what it starts.
func noNewPrivileges() {
	unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) //nolint:errcheck // It cannot fail since Linux 3.5
}

// dropSysAdmin keeps the programs that this thread executes from having CAP_SYS_ADMIN.
func dropSysAdmin() error { return unix.Prctl(unix.PR_CAPBSET_DROP, unix.CAP_SYS_ADMIN, 0, 0, 0) }

// dieWithShim has the kernel kill this thread, and the program that it executes, when the shim exits.
func dieWithShim() {
	unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0) //nolint:errcheck // The signal is valid.
}

// selfPath names this binary, even if an upgrade has replaced it or the task's user cannot reach its directory.
func selfPath() string { return "/proc/self/exe" }

// emptyInput returns two handles to an empty in-memory file, for use as standard input. Reading it updates its access
// time, unlike reading /dev/null or a pipe, so wasRead can detect the read.
func emptyInput() (programEnd, shimEnd *os.File, err error) {
	fd, err := unix.MemfdCreate("no-input", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, nil, err
	}
	shimEnd = os.NewFile(uintptr(fd), "no-input")
	path := "/proc/self/fd/" + strconv.Itoa(fd)
	_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_GROW) // Keep the file empty.
	if err == nil {
		err = unix.Utimes(path, make([]unix.Timeval, 2)) // Set the access time to 0, which wasRead takes as unread.
	}
	if err == nil {
		programEnd, err = os.Open(path)
	}
	if err != nil {
		closeAll(shimEnd)
	}
	return programEnd, shimEnd, err
}

// wasRead reports whether a file returned by emptyInput has been read.
func wasRead(f *os.File) bool {
	var st unix.Stat_t
	return unix.Fstat(int(f.Fd()), &st) == nil && st.Atim.Sec != 0
}

// pinThread sets the affinity of this thread, and of the program that it executes. It works without cgroups.
func pinThread(cores protocol.Cores) {
	var set unix.CPUSet
	for _, core := range cores {
		set.Set(core)
	}
	_ = unix.SchedSetaffinity(0, &set) // An empty set, or one whose cores went offline, is refused and changes nothing.
}
