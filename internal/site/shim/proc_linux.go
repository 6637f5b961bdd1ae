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

// becomeSubreaper makes orphans below the shim its children, wherever they went.
func becomeSubreaper() {
	unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) //nolint:errcheck // known since Linux 3.4
}

// hasChildren reports whether the shim may have a child. Without one it has no descendants either,
// because it adopts their orphans.
func hasChildren() bool {
	var info unix.Siginfo
	return !errors.Is(unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT|unix.WALL, nil), unix.ECHILD)
}

// closeOnExec keeps every file but the three standard ones from the program. It does so one by one:
// before Linux 5.11 they cannot be marked all at once.
func closeOnExec() {
	files, _ := os.ReadDir("/proc/self/fd")
	for _, f := range files {
		if fd, err := strconv.Atoi(f.Name()); err == nil && fd > 2 {
			unix.CloseOnExec(fd)
		}
	}
}

// sysProcAttr put the program into a group of its own, into its control group, and
// let it die with the shim.
func sysProcAttr(cg *cgroup.Group) *syscall.SysProcAttr {
	a := &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if fd := cg.FD(); fd >= 0 {
		a.UseCgroupFD, a.CgroupFD = true, fd
	}
	return a
}

// noNewPrivileges keeps this thread, and what it starts, from programs that make whoever
// runs them someone else.
func noNewPrivileges() {
	unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) //nolint:errcheck // known since Linux 3.5
}

// dropSysAdmin keeps the programs that this thread executes from having CAP_SYS_ADMIN.
func dropSysAdmin() error { return unix.Prctl(unix.PR_CAPBSET_DROP, unix.CAP_SYS_ADMIN, 0, 0, 0) }

// dieWithShim lets this thread, and the program that it becomes, end with the shim.
func dieWithShim() {
	unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0) //nolint:errcheck // it knows the signal
}

// selfPath is this program, also when another lies at its path by now, or its user may not go there.
func selfPath() string { return "/proc/self/exe" }

// setNetwork moves this thread into another network.
func setNetwork(ns int) error { return unix.Setns(ns, unix.CLONE_NEWNET) }

// emptyInput opens an empty file twice. Reading it sets its access time, which reading /dev/null or a pipe does not.
func emptyInput() (theirs, ours *os.File, err error) {
	fd, err := unix.MemfdCreate("no-input", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, nil, err
	}
	ours = os.NewFile(uintptr(fd), "no-input")
	path := "/proc/self/fd/" + strconv.Itoa(fd)
	_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_GROW)
	if err == nil {
		err = unix.Utimes(path, make([]unix.Timeval, 2))
	}
	if err == nil {
		theirs, err = os.Open(path)
	}
	if err != nil {
		ours.Close() //nolint:errcheck // of no use
	}
	return theirs, ours, err
}

// wasRead reports whether a file of emptyInput has been read.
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
