// Package runner is the port through which members of tasks run: as processes of
// the operating system, in containers, or wherever an implementation puts them.
//
// A member is known by its ID for ever: it is started at most once, however often
// Start is called and whoever crashes in between, and its end is kept until it is
// forgotten. Each call costs what one member costs, except List, which walks all.
package runner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// ID is one member of a task at one epoch of its lease, or another program on its slices.
type ID struct {
	Task    uint64 `json:"task"`
	Epoch   uint32 `json:"epoch"`
	Member  int    `json:"member"`
	Program int    `json:"program,omitempty"` // 0: the member's own
}

func (id ID) String() string {
	s := fmt.Sprintf("%d.%d.%d", id.Task, id.Epoch, id.Member)
	if id.Program != 0 {
		s += fmt.Sprintf(".%d", id.Program)
	}
	return s
}

// ParseID is the inverse of String.
func ParseID(name string) (id ID, ok bool) {
	_, _ = fmt.Sscanf(name, "%d.%d.%d.%d", &id.Task, &id.Epoch, &id.Member, &id.Program) // The last number is optional.
	return id, id.String() == name
}

// IDsIn returns the IDs after which the entries of a directory are named, in the order of the names.
func IDsIn(dir string) (ids []ID, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if id, ok := ParseID(e.Name()); ok {
			ids = append(ids, id)
		}
	}
	return ids, err
}

// Spec says what to run and with which devices. A runner sets the variables of program.DeviceEnv
// (an empty list hides every GPU) and of About.
type Spec struct {
	ID      ID         `json:"id"`
	Tenant  string     `json:"tenant"`
	Name    string     `json:"name,omitempty"`
	Pool    string     `json:"pool"`
	Host    string     `json:"host"`
	Command []string   `json:"command"`
	Dir     string     `json:"dir,omitempty"`     // "" = the runner chooses one for the member
	Env     []string   `json:"env,omitempty"`     // KEY=VALUE; what the runner sets itself wins
	Secrets []string   `json:"secrets,omitempty"` // VARIABLE=NAME of values that the runner looks up when it starts the program; it fails where one is missing
	User    *work.User `json:"user,omitempty"`    // whom it runs as; nil = as the runner was told
	Adopted string     `json:"adopted,omitempty"` // name of what others made, which waits to be let go: work.Spec has more
	Shell   string     `json:"shell,omitempty"`   // name of the shell that it was typed in, which is looked up as secrets are
	Devices []string   `json:"devices,omitempty"`
	Nodes   []string   `json:"nodes,omitempty"`  // device nodes that it may open; a container sees no others
	Shared  []string   `json:"shared,omitempty"` // paths of the host that it must see under the same name
	Slices  string     `json:"slices,omitempty"` // in people's words
	Parts   bool       `json:"parts,omitempty"`  // they are parts of GPUs: MIG instances or shares

	GPUs []driver.Device `json:"gpus,omitempty"` // that Devices are on, in the same order; empty = not known
	MPS  *driver.MPS     `json:"mps,omitempty"`  // the daemon whose clients its processes are

	Leader bool `json:"leader,omitempty"` // only its first process is told to end

	Gang Gang `json:"gang,omitzero"` // see WithGang

	Scripts []work.Script `json:"scripts,omitempty"` // a process is warned of those that have changed

	work.Streams   // see Reacher
	work.Container // in what to run; without an image as the runner was told

	Members   int   `json:"members"`
	CPUMilli  int64 `json:"cpu_milli,omitempty"`  // limit, thousandths of a core; 0 = none
	MemoryMiB int64 `json:"memory_mib,omitempty"` // limit, swap included; 0 = none

	MemoryShare int64 `json:"memory_share_mib,omitempty"` // see work.Want

	// Grace and Signal are how the member is preempted when its machine shuts down, with no server to ask.
	Grace  time.Duration `json:"grace,omitempty"`  // 0 = the runner's default
	Signal string        `json:"signal,omitempty"` // "" = TERM
}

// About is what a program is told of itself and of what it was given, as KEY=VALUE.
func (s Spec) About() []string {
	return []string{
		"GPUPOOL_TASK=" + strconv.FormatUint(s.ID.Task, 10),
		"GPUPOOL_EPOCH=" + strconv.FormatUint(uint64(s.ID.Epoch), 10),
		"GPUPOOL_MEMBER=" + strconv.Itoa(s.ID.Member),
		"GPUPOOL_MEMBERS=" + strconv.Itoa(max(s.Members, 1)),
		"GPUPOOL_TENANT=" + s.Tenant,
		"GPUPOOL_POOL=" + s.Pool,
		"GPUPOOL_HOST=" + s.Host,
		"GPUPOOL_NAME=" + s.Name,
		"GPUPOOL_SLICES=" + s.Slices,
	}
}

// State is where a member stands.
type State string

// The states of a member.
const (
	Starting State = "starting" // it may or may not run already
	Running  State = "running"
	Exited   State = "exited" // Exit says how
)

// Exit is how a member ended.
type Exit struct {
	Code   int       `json:"code"`             // of the program; 128 + the signal's number when Signal is set
	Signal string    `json:"signal,omitempty"` // "SIGKILL"
	OOM    bool      `json:"oom,omitempty"`    // killed for its memory limit
	Lost   string    `json:"lost,omitempty"`   // why the true end is not known
	Down   bool      `json:"down,omitempty"`   // it was ended from outside, as its machine went down
	Ended  time.Time `json:"ended"`

	Used *work.Usage `json:"used,omitempty"` // nil if it was not measured
}

// Status is a member as it is now.
type Status struct {
	ID      ID
	State   State
	PID     int // of the program, while it runs; 0 = not known
	Started time.Time
	Exit    *Exit  // when State is Exited
	Waits   string // for what, when State is Starting; "" = not known

	Supervisor Supervisor // nil unless it runs on this machine; Wait and List leave it out
	Root       int        // with a Supervisor, once it runs: the process that all of its processes descend from
	PollsFile  string     // with a Supervisor: a file for package activity, removed when the member is forgotten
}

// Runner starts members and tells how they end. Every implementation passes
// runnertest.Run. Members outlive the process that started them: a new Runner over
// the same place finds them again.
type Runner interface {
	// Start starts a member, once: for an ID that was started before it does
	// nothing and returns nil, also when that member has ended. It returns an error
	// only when the member does not run and never will under this ID. A program that
	// cannot be executed is no such error: the member exits with code 127 (not found)
	// or 126 (not executable) and its log says why.
	Start(ctx context.Context, s Spec) error

	// Stop asks a member to end: a signal to all its processes, and SIGKILL to what is
	// left after grace. The signal is SIGTERM, or the one of Signals that is named: a
	// program that is told apart so saves its work and ends. No other follows it within
	// the grace, nor the same one again, unless a later Stop names another. Stop returns when the request is certain to be
	// carried out, which is before the end. A shorter grace given later holds. A
	// member that has ended or is not known is no error; a signal that is not known is. After
	// an error it may go on running: ask again.
	Stop(ctx context.Context, id ID, grace time.Duration, signal string) error

	// Wait returns when the member has ended and nothing of it runs any more. For an
	// ID that is not known it returns at once, with Exit.Lost set. An error says nothing of the
	// member, which may run: ask again.
	Wait(ctx context.Context, id ID) (Status, error)

	// List lists every member that is not forgotten.
	List(ctx context.Context) ([]Status, error)

	// Forget drops what is kept of an ended member except its logs. It refuses while
	// the member runs. A member that is not known is no error.
	Forget(ctx context.Context, id ID) error
}

// Suspender is what a runner offers beside when it can stop a member without ending it.
type Suspender interface {
	// Suspend stops all processes of a running member where they are, and takes what
	// they hold of GPUs into main memory where it is told how. It returns once nothing of
	// the member runs; on an error all of it runs as before. A member that is suspended
	// is no error; one that has ended, or is not known, is.
	Suspend(ctx context.Context, id ID) error

	// Resume lets a suspended member go on. Where it had other devices than those given, was names
	// them, in the same order; it is freeze.ErrElsewhere that it cannot go on on others, and is
	// suspended still. A member that runs is no error.
	Resume(ctx context.Context, id ID, was, devices []string) error
}

// Supervisor is what a runner of local processes offers beside. It is found through Status, so that it
// stays reachable when the runner is wrapped.
type Supervisor interface {
	// Pinned returns the devices that a suspended member must resume on, or nil if any will do.
	Pinned(id ID) []string
	// Warn adds a line to the standard error of a running member.
	Warn(ctx context.Context, id ID, text string) error
}

// LogOptions says which part of a member's output to read.
type LogOptions struct {
	Follow bool  // go on until the member has ended
	Tail   int   // only the last lines; 0 = all
	From   int64 // only from that byte on, of all that it said
	Last   int64 // only the last bytes; 0 = all

	Foreground bool // a member that was started with program.Foreground waits for this reader
}

// LogReader is what a runner offers beside when it keeps the output of members.
type LogReader interface {
	// Logs reads the output of a member, standard output and standard error in the
	// order they came. It is fs.ErrNotExist when there is none. Closing the reader,
	// or the end of ctx, ends a Follow.
	Logs(ctx context.Context, id ID, o LogOptions) (Log, error)
	// Wrote packs the files that a member wrote into the folder that it got for itself, as a tar
	// archive. It is fs.ErrNotExist when it had none, or nothing is in it.
	Wrote(ctx context.Context, id ID) (io.ReadCloser, error)
}

// UnknownOffset is the least offset at which a Log begins whose earlier output is of unknown length.
// It lies beyond every offset that a client may have from before.
const UnknownOffset = 1 << 50

// Log is output that is read. Each Read gives bytes of one of the two streams.
type Log interface {
	io.ReadCloser
	// Last says of the bytes that were read last where they stand in all that was said, and
	// whether they are standard error. What was dropped is a gap. After io.EOF, an offset beyond
	// the bytes that were read means that the output ends with a gap.
	Last() (at int64, stderr bool)
}

// Reacher is what a runner offers beside when members that run can be reached: their output is
// read by LogReader, now or as kept. What is asked of a member that does not run any more, or not
// yet, is ErrNotRunning.
type Reacher interface {
	// Input connects to the input of a member that has one.
	Input(ctx context.Context, id ID) (Input, error)

	// Resize tells the terminal of a member its size.
	Resize(ctx context.Context, id ID, size work.Terminal) error

	// Signal gives a member a signal, as a terminal does: it ends by it only if it wants to.
	Signal(ctx context.Context, id ID, name string) error

	// Exec starts another program where a member runs: as the same user, with the same
	// environment and devices. It ends with the member, and is hung up on by Close. One that
	// cannot be executed is a NotExecuted.
	Exec(ctx context.Context, id ID, x Exec) (*Session, error)

	// Dial connects to a TCP port that a member listens on, and to no one else's.
	Dial(ctx context.Context, id ID, port int) (net.Conn, error)
}

// ErrNotRunning says that a member cannot be reached, as it does not run.
var ErrNotRunning = errors.New("it does not run")

// Input takes what a member reads. Several may write to a terminal; a pipe takes from one after
// another.
type Input interface {
	io.WriteCloser // Close lets go of it; the program waits for more
	// Taken is how many bytes a pipe had taken before, and whether it takes no more.
	Taken() (n int64, ended bool)
	// End tells the program that there will be no more.
	End(ctx context.Context) error
}

// Exec is a program that runs beside a member's own.
type Exec struct {
	Command  []string      `json:"command"`
	Env      []string      `json:"env,omitempty"` // beside the member's
	Terminal work.Terminal `json:"terminal,omitzero"`
	Typed    bool          `json:"typed,omitempty"` // by the task's user, on its machine: not by who has their token only
}

// Session is a program that Exec started.
type Session struct {
	In       io.WriteCloser
	Out, Err io.Reader // Err is nil with a terminal
	Resize   func(work.Terminal) error
	Wait     func() (Exit, error)
	Close    func()
}

// NotExecuted is why a program could not be executed, with the exit code that a shell has for it.
type NotExecuted struct {
	Code int    `json:"code"`
	Why  string `json:"why"`
}

func (e *NotExecuted) Error() string { return e.Why }
