// Package protocol defines the interface between the server and a shim, the process that supervises one member of a
// task: the files in the member's directory, the requests on its socket, and the input of the shim's subcommands. Both
// sides run as the server's user, which is root on a shared machine.
//
// A shim outlives any number of upgrades, so the server must understand every shim that has a socket, and the directories
// that all releases left. Names and encodings therefore never change, and a new field must be one that an older shim can
// ignore. TestEncoding checks that the encodings stay the same.
package protocol

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Dir is the state directory of one member. Apart from the files below it holds the member's output
// (package tasklog). Every JSON file is replaced atomically.
type Dir string

// The entries of a Dir. FileStarted and FileLock ensure that a member runs at most once.
const (
	FileSpec           = "spec.json"  // a Launch; the server writes it before it starts the shim
	FileLock           = "lock"       // the shim's pid; while it lives, the shim holds a flock on it, and touches it
	FileStarted        = "started"    // created exclusively by the process that decides whether the member runs
	FileWorkDirCreated = "made"       // created with the working directory, once an upload is unpacked
	FileOwner          = "owner.json" // an Owner, if the member has a default working directory
	FileWorkDirLeft    = "left"       // the member has ended, and left files in process.work_dir; see NoteWorkDirLeft
	FileFetched        = "fetched"    // a client has stored all that the member had written by this file's time
	FileKept           = "kept"       // the task's record was purged, and its files stay until somebody removes them
	FileState          = "state.json" // a ProgramState, once the program runs
	FileStop           = "stop.json"  // a StopRequest; SIGUSR1 tells the shim to read it
	FileExit           = "exit.json"  // a runner.Exit, once no process of the member is left
	FileSocket         = "socket"     // takes a Request
	FileShimLog        = "shim.err"   // the shim's own standard error
	FileInit           = "init.pid"   // the pid of the container's init
	FileOOM            = "oom"        // created by conmon when a container exceeds its memory limit
	FileMovable        = "movable"    // exists while the member is suspended and could resume on other GPUs
	FilePolls          = "polls.json" // exists while it is suspended: periodic network requests that must not resume it
	FileFenceClosed    = "fenced"     // exists while it is suspended and its fence denies its own GPUs too
	DirWork            = "work"       // its default working directory, if it runs as the server's user
)

// DirOf returns the directory of a member below a runner's root.
func DirOf(root string, id runner.ID) Dir { return Dir(filepath.Join(root, id.String())) }

// Path returns the path of an entry.
func (d Dir) Path(name string) string { return filepath.Join(string(d), name) }

// Has reports whether an entry exists.
func (d Dir) Has(name string) bool {
	_, err := os.Lstat(d.Path(name))
	return err == nil
}

// ErrDamaged is the error for a file that is not the JSON that it should be.
var ErrDamaged = errors.New("damaged")

// Read decodes a JSON file. The error is fs.ErrNotExist if there is none.
func (d Dir) Read(name string, v any) error {
	b, err := os.ReadFile(d.Path(name))
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, v); err != nil {
		return fmt.Errorf("%s is %w: %w", d.Path(name), ErrDamaged, err)
	}
	return nil
}

// Reserve allocates a block, as ".NAME", for each file that must be writable on a full disk. Otherwise
// a program that fills the disk could not be stopped.
func (d Dir) Reserve(names ...string) error {
	for _, name := range names {
		// Append instead of truncating: if Start is repeated, a shim may already be writing JSON to this file, and a
		// trailing space keeps that valid.
		f, err := os.OpenFile(d.Path("."+name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err != nil {
			return err
		}
		_, err = f.WriteString(" ")
		if err := cmp.Or(err, f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// Write atomically and durably replaces a JSON file.
func (d Dir) Write(name string, v any) error {
	if err := d.replace(name, v, true); err != nil {
		return err
	}
	return fsutil.SyncDir(string(d))
}

// WriteVolatile is Write without the two fsyncs, for data that is useless after a reboot, such as a pid. Readers must
// tolerate a missing or empty file after a crash.
func (d Dir) WriteVolatile(name string, v any) error { return d.replace(name, v, false) }

// replace does not use fsutil, because it must write into the block that Reserve allocated.
func (d Dir) replace(name string, v any, sync bool) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	tmp, err := os.OpenFile(d.Path("."+name), os.O_WRONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		tmp, err = os.CreateTemp(string(d), "."+name+"-*")
	}
	if err != nil {
		return err
	}
	defer os.Remove(tmp.Name()) //nolint:errcheck // After the rename there is nothing to remove.
	_, err = tmp.Write(b)
	if err == nil {
		err = tmp.Truncate(int64(len(b)))
	}
	if err == nil && sync {
		err = tmp.Sync()
	}
	if err := cmp.Or(err, tmp.Close()); err != nil {
		return err
	}
	return os.Rename(tmp.Name(), d.Path(name))
}

// Claim durably creates FileStarted, and returns true only to the first caller. A shim claims a member before running
// it, and the server claims it to ensure that it never runs.
func (d Dir) Claim() (bool, error) {
	f, err := os.OpenFile(d.Path(FileStarted), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	switch {
	case errors.Is(err, fs.ErrExist):
		return false, nil
	case err != nil:
		return false, err
	}
	err = cmp.Or(f.Sync(), f.Close(), fsutil.SyncDir(string(d)))
	return err == nil, err
}

// Lock takes the member's lock without waiting. It returns nil if another process holds it.
func (d Dir) Lock() (*os.File, error) {
	f, err := fsutil.Lock(d.Path(FileLock), os.O_CREATE|os.O_RDWR, unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, nil
	}
	return f, err
}

// ShimPID returns the pid of the member's shim, or 0 if there is none or it has not written it yet.
// On Linux it checks the command line, because the pid may have been reused, as after a reboot.
func (d Dir) ShimPID() int {
	pid := proc.ReadInt(d.Path(FileLock))
	if runtime.GOOS == "linux" && !strings.HasSuffix(proc.Read(pid, "cmdline"), "\x00"+string(d)+"\x00") {
		return 0
	}
	return pid
}

// Clear removes the state of a member that has exited. Its claim and its output stay, so that it
// never runs again and its log can still be read.
func (d Dir) Clear() error {
	for _, name := range []string{
		FileSpec, // It goes first, because without it the member is unknown.
		FileState, FileStop, "." + FileStop, FileLock, FileExit, "." + FileExit, FileInit, FileOOM, FileMovable, FilePolls, FileSocket,
		FileFenceClosed,
	} {
		if err := os.Remove(d.Path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if info, err := os.Stat(d.Path(FileShimLog)); err == nil && info.Size() == 0 {
		_ = os.Remove(d.Path(FileShimLog))
	}
	return nil
}
