package shim

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/program"
)

// The subcommand "enter" is a second start of this binary, and so half of the CPU time that a task costs. A plain
// program does without it: the shim adopts what the program must inherit, and forks it. Whatever is unusual or fails
// here is left to "enter", which also has the error messages.

// lookupTimeout bounds the search for a program, whose directories may be on a mount that hangs.
const lookupTimeout = time.Second

// launchDirectly starts the program, and reports whether it did. If not, nothing has run.
func (e entry) launchDirectly(cmd *exec.Cmd) bool {
	if len(e.Dirs) > 0 || len(e.Batch.Scripts) > 0 || e.Batch.Output+e.Batch.Error != "" || e.Fence != nil && e.Fence.V1 {
		return false
	}
	found := make(chan string, 1)
	go func() { found <- e.certainPath() }()
	attributes := *cmd.SysProcAttr
	direct := &exec.Cmd{Args: e.Command, Dir: e.Dir, Env: e.Env, Stdin: cmd.Stdin, Stdout: cmd.Stdout, Stderr: cmd.Stderr, SysProcAttr: &attributes}
	select {
	case direct.Path = <-found:
	case <-time.After(lookupTimeout):
	}
	if direct.Path == "" {
		return false
	}
	if u := e.User; u != nil { // The child becomes the user before it enters the directory and executes the program.
		attributes.Credential = &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: u.Groups}
	}
	restore, ok := e.adoptSettings()
	defer restore()
	if !ok || e.startOnOwnThread(direct) != nil {
		return false
	}
	cmd.Process = direct.Process
	return true
}

// certainPath returns the file that the program's user would find, if they may execute it, or "" if that is not
// certain. A file server may hide from root what it shows to them.
func (e entry) certainPath() string {
	if _, err := os.Stat(e.Dir); err != nil || strings.Contains(e.Command[0], " ") {
		return ""
	}
	name, dirs := e.Command[0], filepath.SplitList(program.Getenv(e.Env, "PATH"))
	if filepath.IsAbs(name) {
		dirs = []string{"/"}
	} else if strings.Contains(name, "/") {
		dirs = []string{e.Dir}
	}
	for _, dir := range dirs {
		path := filepath.Join(dir, name)
		if !filepath.IsAbs(path) || strings.Contains(name, "..") { // Join resolves those without regard to symbolic links.
			return ""
		}
		switch err := checkExecutable(path); {
		case err == nil:
			return path
		case !errors.Is(err, fs.ErrNotExist):
			return ""
		}
	}
	return ""
}

// checkExecutable returns an error unless a file is one that program.Exec would hand to the kernel. The task's user
// chooses the path, so root opens it only once it is known to be no device.
func checkExecutable(path string) error {
	handle, err := os.OpenFile(path, unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer handle.Close()
	if info, err := handle.Stat(); err != nil || !info.Mode().IsRegular() || info.Mode()&0o111 == 0 {
		return fs.ErrInvalid
	}
	head := program.ReadHead("/proc/self/fd/" + strconv.Itoa(int(handle.Fd())))
	if head == nil || program.ForeignEncoding(head) != "" {
		return fs.ErrInvalid
	}
	return nil
}

// adoptSettings gives the shim the program's limits, umask and OOM score until restore is called. It reports false if
// the shim could not work within those limits.
func (e entry) adoptSettings() (restore func(), ok bool) {
	var undo []func()
	restore = func() {
		for _, f := range undo {
			f()
		}
	}
	for resource, want := range e.Limits { // order: each is set alone
		var own unix.Rlimit
		limit := unix.Rlimit{Cur: want.Soft, Max: want.Hard}
		if unix.Getrlimit(resource, &own) != nil {
			return restore, false
		}
		if own == limit && resource != unix.RLIMIT_NOFILE { // Go gives children an earlier limit on files, unless one is set.
			continue
		}
		if !harmlessToShim(resource, own, limit) || unix.Setrlimit(resource, &limit) != nil {
			return restore, false
		}
		undo = append(undo, func() {
			if unix.Setrlimit(resource, &own) != nil { // Only the privileged may raise a hard limit.
				_ = unix.Setrlimit(resource, &unix.Rlimit{Cur: min(own.Cur, limit.Max), Max: limit.Max})
			}
		})
	}
	if e.Umask != nil {
		own := syscall.Umask(*e.Umask & 0o777)
		undo = append(undo, func() { syscall.Umask(own) })
	}
	if e.OOMScoreAdj != 0 {
		const file = "/proc/self/oom_score_adj"
		own, err := os.ReadFile(file)
		if err != nil {
			return restore, false
		}
		setOOMScoreAdj(os.Getpid(), e.OOMScoreAdj)
		// A process may always return to the value that it had.
		undo = append(undo, func() { _ = os.WriteFile(file, own, 0o600) }) //nolint:gosec // The path is a constant.
	}
	return restore, true
}

// harmlessToShim reports whether the shim can have a limit in place of its own.
func harmlessToShim(resource int, own, limit unix.Rlimit) bool {
	const enoughFiles = 256
	switch resource {
	case unix.RLIMIT_NOFILE:
		return limit.Cur >= enoughFiles
	case unix.RLIMIT_NPROC: // The kernel exempts root.
		return os.Getuid() == 0 || limit.Cur >= own.Cur
	}
	return slices.Contains([]int{unix.RLIMIT_CORE, unix.RLIMIT_MEMLOCK, unix.RLIMIT_SIGPENDING, unix.RLIMIT_MSGQUEUE}, resource)
}

// startOnOwnThread starts a program from a thread that has given up what the program may not have. That thread stays
// as long as the shim, because the program is killed when it ends.
func (e entry) startOnOwnThread(cmd *exec.Cmd) error {
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // It is never unlocked, so no other goroutine runs on it.
		err := e.enterFence()
		if err == nil {
			if pinThread(e.Cores); e.User != nil && !e.Typed {
				noNewPrivileges()
			}
			err = cmd.Start()
		}
		if started <- err; err == nil {
			select {}
		}
	}()
	return <-started
}
