package shim

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// entry adds the shim's methods to an Entry.
type entry protocol.Entry

// enterCommand makes the shim's command the process between; no folder of a member is named so.
const enterCommand = "enter"

// launchFailure is why a program did not begin.
type launchFailure struct {
	Code int    `json:"code"` // that a shell would exit with
	Why  string `json:"why"`
}

// launchTimeout is how long a program may take to begin. Where its folder is on a mount that hangs, it would keep its GPUs for
// ever. The engine has tried elsewhere by then.
const launchTimeout = time.Minute

// launchViaEnter starts the program. cmd says what it reads and writes, and has its process afterwards.
func (e entry) launchViaEnter(cmd *exec.Cmd) (code int, err error) {
	what, give, err := os.Pipe()
	if err != nil {
		return exitNotExecutable, err
	}
	defer give.Close()
	said, say, err := os.Pipe() // closed when the program is executed
	if err != nil {
		what.Close() //nolint:errcheck // never used
		return exitNotExecutable, err
	}
	defer said.Close()
	cmd.Path, cmd.Args = selfPath(), append(slices.Clone(os.Args[:len(os.Args)-1]), enterCommand)
	cmd.Env = slices.DeleteFunc(slices.Clone(e.Env), func(kv string) bool { return !strings.HasPrefix(kv, protocol.DirVariable+"=") })
	cmd.ExtraFiles = []*os.File{what, say} // descriptors 3 and 4
	err = cmd.Start()
	what.Close() //nolint:errcheck // the process has its own
	say.Close()  //nolint:errcheck // as above
	if err != nil {
		return exitNotExecutable, fmt.Errorf("%s cannot be executed: %w", e.Command[0], err)
	}
	late := time.AfterFunc(launchTimeout, func() { cmd.Process.Kill() }) //nolint:errcheck // it has ended, then
	defer late.Stop()
	err = json.NewEncoder(give).Encode(e)
	give.Close() //nolint:errcheck // written or not, which the other end finds
	b, readErr := io.ReadAll(said)
	if err = errors.Join(err, readErr); len(b) == 0 && err == nil {
		return 0, nil
	}
	f := launchFailure{exitNotExecutable, fmt.Sprintf("%s did not begin: %v", e.Command[0], err)}
	_ = json.Unmarshal(b, &f) // of one that was killed nothing is known
	cmd.Wait()                //nolint:errcheck // as it was told
	return f.Code, errors.New(f.Why)
}

// enterMain is the process between.
func enterMain() int {
	closeOnExec()
	debug.SetGCPercent(-1) // it is short, and may have no room for more threads
	var e entry
	err := json.NewDecoder(os.NewFile(3, "entry")).Decode(&e)
	f := launchFailure{Code: exitNotExecutable}
	if err == nil {
		f.Code, err = e.enter(true)
	}
	f.Why = err.Error()
	_ = json.NewEncoder(os.NewFile(4, "fault")).Encode(f) // the shim may have been killed
	return f.Code
}

// enter becomes the program, or says why not. It ends with the shim where one is above it.
func (e entry) enter(below bool) (code int, err error) {
	if err := e.enterFence(); err != nil {
		return exitNotExecutable, fmt.Errorf("cannot enter the task's device cgroup: %w", err)
	}
	pinThread(e.Cores)
	if e.OOMScoreAdj != 0 { // Once root has set it, the task's user cannot lower it.
		setOOMScoreAdj(os.Getpid(), e.OOMScoreAdj)
	}
	err = people.SetLimits(e.Limits) // some can only be raised by root
	if e.User != nil && err == nil {
		if err = dropPrivileges(*e.User); !e.Typed {
			noNewPrivileges()
		}
		if below {
			dieWithShim() // to become another ended that
		}
	}
	if err != nil {
		return exitNotExecutable, err
	}
	if e.Umask != nil {
		syscall.Umask(*e.Umask & 0o777)
	}
	if err := e.changeDir(); err != nil {
		return exitNotExecutable, err
	}
	if err := batchSetup(e.Batch).apply(); err != nil {
		return exitNotExecutable, err
	}
	path, code, err := program.Find(e.Command[0], e.Dir, e.Env)
	if err == nil {
		code, err = exitNotExecutable, people.LastLimits(e.Limits)
	}
	if err != nil {
		return code, err
	}
	return code, fmt.Errorf("%s cannot be executed: %w", e.Command[0], program.Exec(path, e.Command, e.Env))
}

// enterFence confines this thread, which executes the program.
func (e entry) enterFence() error {
	if e.NoSysAdmin {
		if err := dropSysAdmin(); err != nil {
			return err
		}
	}
	if e.Fence != nil && e.Fence.V1 {
		return e.Fence.JoinThread()
	}
	return nil
}

// dropPrivileges makes this process a user's, with no way back.
func dropPrivileges(u people.Person) (err error) {
	groups := make([]int, len(u.Groups))
	for i, g := range u.Groups {
		groups[i] = int(g)
	}
	for _, step := range []func() error{
		func() error { return syscall.Setgroups(groups) },
		func() error { return syscall.Setgid(int(u.GID)) },
		func() error { return syscall.Setuid(int(u.UID)) },
	} {
		if err == nil {
			err = step()
		}
	}
	if err != nil {
		return fmt.Errorf("the task could not become user %s: %w", u, err)
	}
	return nil
}

// changeDir enters the working directory. Where it must be in one of some, it is looked at from
// inside: nobody can put another in its place then.
func (e entry) changeDir() error {
	switch err := os.Chdir(e.Dir); {
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("the working directory %s may not be entered by user %d: give another --dir", e.Dir, os.Getuid())
	case err != nil:
		return fmt.Errorf("the working directory %s is not there on this host: give another --dir", e.Dir)
	case len(e.Dirs) == 0:
		return nil
	}
	at, err := syscall.Getwd()
	if err != nil {
		return fmt.Errorf("the working directory %s cannot be looked at: %w", e.Dir, err)
	}
	for _, d := range e.Dirs {
		root, err := filepath.EvalSymlinks(d)
		if err != nil {
			continue // not there on this host
		}
		if rel, err := filepath.Rel(root, at); err == nil && filepath.IsLocal(rel) {
			return nil
		}
	}
	return fmt.Errorf("the working directory %s is not one that tasks may have here: expected it in or below %s", e.Dir, strings.Join(e.Dirs, ", "))
}
