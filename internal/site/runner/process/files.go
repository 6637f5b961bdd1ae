package process

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/people"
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
	fileLog     = "log"
	fileMarks   = "err"
	FileSocket  = "socket"
	FileShimLog = "shim.err"
	FileInit    = "init.pid"
	FileOOM     = "oom"
	FileMovable = "movable"
	FilePolls   = "polls.json"
	DirWork     = "work"
)

// Launch is the content of spec.json.
type Launch struct {
	Spec      runner.Spec `json:"spec"`
	LogMaxMiB int         `json:"log_max_mib"`
	LogFiles  int         `json:"log_files"`

	Confinement

	Container *Container     `json:"container,omitempty"` // nil: it runs as a process
	User      *people.Person `json:"user,omitempty"`      // of the process; nil: the server's own
	Work      string         `json:"work,omitempty"`      // its working directory, unless it names one; "" = in this folder
	Secrets   secrets.Store  `json:"secrets"`             // where they lie: never a value
	Dirs      []string       `json:"dirs,omitempty"`      // that the working directory must be in
	Boot      string         `json:"boot,omitempty"`      // Options.Boot when it was launched
	Fence     *DeviceFence   `json:"fence,omitempty"`     // nil: it can open every GPU
	UUIDs     bool           `json:"uuids,omitempty"`     // Options.UUIDs
}

// ProgramState is the content of state.json.
type ProgramState struct {
	PID     int       `json:"pid"`
	Since   uint64    `json:"since"` // the kernel's start time of the pid, against its reuse; 0 = not known
	Started time.Time `json:"started"`

	Container bool `json:"container,omitempty"` // PID is of what runs the container
}

// StopRequest is the content of stop.json.
type StopRequest struct {
	Kill   time.Time `json:"kill"`             // when what is left is killed
	Signal string    `json:"signal,omitempty"` // that tells it, "USR1"; "" = TERM
}

func DirOf(root string, id runner.ID) Dir {
	return Dir(filepath.Join(root, id.String()))
}

// ParseID reads the name of a folder.
func ParseID(name string) (id runner.ID, ok bool) {
	parts := strings.Split(name, ".")
	if len(parts) != 3 && len(parts) != 4 {
		return id, false
	}
	task, err1 := strconv.ParseUint(parts[0], 10, 64)
	epoch, err2 := strconv.ParseUint(parts[1], 10, 32)
	member, err3 := strconv.Atoi(parts[2])
	id = runner.ID{Task: task, Epoch: uint32(epoch), Member: member}
	if len(parts) == 4 {
		id.Program, _ = strconv.Atoi(parts[3])
	}
	return id, err1 == nil && err2 == nil && err3 == nil && id.String() == name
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

// checkNoOrphans is an error while processes of a member run that nothing is kept of.
func (f Dir) checkNoOrphans() error {
	left := WithEnv(DirVariable, string(f))
	if len(left) == 0 {
		return nil
	}
	return fmt.Errorf("its processes %v run, but their state in %s is gone: restore it, or kill them", left, f)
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
