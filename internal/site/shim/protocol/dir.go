// Package protocol defines what passes between the server and a shim: the files in a member's
// directory, the requests on its socket, and the input of the shim's subcommands. Both sides link it,
// and run it as the server's user, which is root on a shared machine.
//
// A shim outlives an upgrade, so the server must understand the shims of 0.1.0, 0.2.0 and 0.3.0 and
// the directories that they left. Names and encodings therefore never change, and a new field must be
// one that an older shim can ignore. A shim of 0.1.0 has no socket. TestEncoding pins the forms.
package protocol

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// Dir is what is kept of one member, and the only thing that the runner and the
// shim share. Every file is written whole or not at all.
//
//	spec.json   what to run; written before the shim is launched; gone once forgotten
//	lock        held (flock) by the shim as long as it lives; holds its pid
//	started     made by whoever decides that the member runs or never will: only one can
//	made        written when its working directory was, with what came with the task
//	state.json  the program's pid, once it runs
//	stop.json   that it shall end, by which signal, and when by force
//	exit.json   how it ended; written when nothing of it is left
//	log-N       its output from byte N on
//	err-N       which parts of that are standard error
//	socket      where the shim can be asked for what only it can do
//	shim.err    what the shim had to say
//	init.pid    the pid of the init of its container
//	.NAME       room for a file that must be written also when the disk is full
//	oom         made when a container was killed for its memory limit
//	movable     present while it is suspended and could resume on other GPUs
//	polls.json  present while it is suspended: the requests that do not wake it
type Dir string

const (
	FileSpec    = "spec.json"
	FileLock    = "lock"
	FileStarted = "started"
	FileMade    = "made"
	FileState   = "state.json"
	FileStop    = "stop.json"
	FileExit    = "exit.json"
	FileSocket  = "socket"
	FileShimLog = "shim.err"
	FileInit    = "init.pid"
	FileOOM     = "oom"
	FileMovable = "movable"
	FilePolls   = "polls.json"
	DirWork     = "work"
)

func DirOf(root string, id runner.ID) Dir {
	return Dir(filepath.Join(root, id.String()))
}

func (f Dir) Path(name string) string { return filepath.Join(string(f), name) }

func (f Dir) Has(name string) bool {
	_, err := os.Lstat(f.Path(name))
	return err == nil
}

// Read decodes a file. It is false when there is none.
func (f Dir) Read(name string, v any) (bool, error) {
	b, err := os.ReadFile(f.Path(name))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	case err != nil:
		return false, err
	}
	if err := json.Unmarshal(b, v); err != nil {
		return false, fmt.Errorf("%s is damaged: %w", f.Path(name), err)
	}
	return true, nil
}

// Reserve keeps room for files that must be written also when the disk is full: else a
// program that fills it could not be ended.
func (f Dir) Reserve(names ...string) error {
	for _, name := range names {
		if err := os.WriteFile(f.Path("."+name), []byte("room"), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// Write puts a file in place, durably.
func (f Dir) Write(name string, v any) error { return f.replace(name, v, true) }

// WriteVolatile is write without the two fsyncs, for what means nothing after a reboot, such as a
// pid. Readers must accept that the file is then missing or empty.
func (f Dir) WriteVolatile(name string, v any) error { return f.replace(name, v, false) }

func (f Dir) replace(name string, v any, durable bool) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	tmp, err := os.OpenFile(f.Path("."+name), os.O_WRONLY, 0) // the room that was kept for it
	if errors.Is(err, fs.ErrNotExist) {
		tmp, err = os.CreateTemp(string(f), "."+name+"-*")
	}
	if err != nil {
		return err
	}
	defer os.Remove(tmp.Name()) //nolint:errcheck // renamed already when all went well
	if _, err = tmp.Write(b); err == nil {
		err = tmp.Truncate(int64(len(b)))
	}
	if err == nil && durable {
		err = tmp.Sync()
	}
	if e := tmp.Close(); err == nil {
		err = e
	}
	if err == nil {
		err = os.Rename(tmp.Name(), f.Path(name))
	}
	if err == nil && durable {
		err = f.sync()
	}
	return err
}

// sync makes the names in the folder durable.
func (f Dir) sync() error {
	d, err := os.Open(string(f))
	if err != nil {
		return err
	}
	defer d.Close()
	return d.Sync()
}

// Claim decides, once for ever, that the caller and nobody else says whether the
// member runs. It is false when that was decided before.
func (f Dir) Claim() (bool, error) {
	c, err := os.OpenFile(f.Path(FileStarted), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	switch {
	case errors.Is(err, fs.ErrExist):
		return false, nil
	case err != nil:
		return false, err
	}
	err = c.Sync()
	if e := c.Close(); err == nil {
		err = e
	}
	if err == nil {
		err = f.sync()
	}
	return err == nil, err
}

// Lock takes the member's lock without waiting; nil when another process has it.
func (f Dir) Lock() (*os.File, error) {
	l, err := os.OpenFile(f.Path(FileLock), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	err = unix.Flock(int(l.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err != nil {
		l.Close() //nolint:errcheck // not locked
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, nil //nolint:nilnil // nil is the answer: someone else has it
		}
		return nil, fmt.Errorf("lock %s: %w", f.Path(FileLock), err)
	}
	return l, nil
}

// ShimPID reads who holds the lock; 0 when it has not said yet. The number of a shim that is
// gone may be a stranger's by now, as after a reboot.
func (f Dir) ShimPID() int {
	b, err := os.ReadFile(f.Path(FileLock))
	if err != nil {
		return 0
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || !isShim(pid, string(f)) {
		return 0
	}
	return pid
}

// isShim reports whether a process is the shim of a directory. Only Linux can tell.
func isShim(pid int, dir string) bool {
	b, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
	return runtime.GOOS != "linux" || bytes.HasSuffix(b, []byte("\x00"+dir+"\x00"))
}
