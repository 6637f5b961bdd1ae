// Package runner defines the interface for running the members of tasks, as processes, containers or pods. A member is
// one instance of a task's command; a distributed task has several. Its slices are its GPUs or GPU fractions.
//
// A member with a given ID starts at most once, across repeated calls and crashes, and its exit is kept until
// Forget. The cost of a call does not depend on the number of members, except for List.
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
	"github.com/gpupool/gpupool/internal/site/people"
)

// ID identifies one attempt (epoch) of a task's member.
type ID struct {
	Task   uint64 `json:"task"`
	Epoch  uint32 `json:"epoch"`
	Member int    `json:"member"`
}

// TaskID returns Task in the scheduler's type.
func (id ID) TaskID() work.TaskID { return work.TaskID(id.Task) }

func (id ID) String() string {
	return fmt.Sprintf("%d.%d.%d", id.Task, id.Epoch, id.Member)
}

// IDOf returns the ID of an owner's program.
func IDOf(o work.Owner) ID { return ID{Task: uint64(o.Task), Epoch: o.Epoch, Member: o.Member} }

// Owner is the inverse of IDOf.
func (id ID) Owner() work.Owner {
	return work.Owner{Task: id.TaskID(), Epoch: id.Epoch, Member: id.Member}
}

// ParseID is the inverse of String.
func ParseID(name string) (id ID, ok bool) {
	_, _ = fmt.Sscanf(name, "%d.%d.%d", &id.Task, &id.Epoch, &id.Member) // The comparison finds any error.
	return id, id.String() == name
}

// IDsIn parses the names in a directory as IDs, and skips other entries. The result is sorted by name.
func IDsIn(dir string) (ids []ID, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if id, ok := ParseID(e.Name()); ok {
			ids = append(ids, id)
		}
	}
	return ids, err
}

// Spec describes a program and its devices. The runner adds the task's GPUPOOL_ variables and the ones from
// program.DeviceEnv, which hide every GPU if Devices is empty.
type Spec struct {
	ID              ID         `json:"id"`
	Tenant          string     `json:"tenant"`
	Name            string     `json:"name,omitempty"`
	Pool            string     `json:"pool"`
	Host            string     `json:"host"`
	Command         []string   `json:"command"`
	Dir             string     `json:"dir,omitempty"`     // working directory; if empty, the runner creates one
	Env             []string   `json:"env,omitempty"`     // KEY=VALUE; the runner's own variables take precedence
	Secrets         []string   `json:"secrets,omitempty"` // VARIABLE=NAME, resolved at the start; a missing secret fails the task
	User            *work.User `json:"user,omitempty"`    // its submitter; nil selects Account
	AdoptedWorkload string     `json:"adopted,omitempty"` // set if another controller creates its pods; see work.Spec
	ShellEnvName    string     `json:"shell,omitempty"`   // name of the submitter's shell environment in the secret store
	Devices         []string   `json:"devices,omitempty"` // device IDs of its GPUs or MIG instances
	DeviceNodes     []string   `json:"nodes,omitempty"`   // device nodes that it may open; a container sees no others
	HostMounts      []string   `json:"shared,omitempty"`  // host paths to mount at the same location
	Slices          string     `json:"slices,omitempty"`  // human-readable description of its slices
	Fractional      bool       `json:"parts,omitempty"`   // the slices are fractional: MIG instances or shares

	// Account runs a member without a User. If both are nil, it runs as the server's user, or as its image's.
	Account *people.Account `json:"-"`

	GPUs []driver.Device `json:"gpus,omitempty"` // the physical GPU of each device; empty if unknown
	MPS  *driver.MPS     `json:"mps,omitempty"`  // the MPS daemon that its processes connect to

	KeepGPUOrder bool `json:"keep_gpu_order,omitempty"` // CUDA numbers them as in Devices; see work.Request.Indexes

	SignalLeaderOnly bool `json:"leader,omitempty"`     // send the stop signal only to the first process
	SignalAll        bool `json:"signal_all,omitempty"` // send it to all processes at once, instead of to its handlers first

	NodeSelector map[string]string `json:"node_selector,omitempty"` // labels that its Kubernetes node must have

	Gang Gang `json:"gang,omitzero"` // see WithGangEnv

	Scripts []work.Script `json:"scripts,omitempty"` // digests at submission, to warn about later changes

	work.Streams   // see TaskAccess
	work.Container // without an image, the runner's default applies

	Members   int   `json:"members"`              // number of members in the task
	CPUMilli  int64 `json:"cpu_milli,omitempty"`  // limit, thousandths of a core; 0 = none
	MemoryMiB int64 `json:"memory_mib,omitempty"` // limit, swap included; 0 = none

	HostMemoryShareMiB int64 `json:"memory_share_mib,omitempty"` // its fair share of host memory, not a hard limit

	// Grace and Signal are used to preempt the member at machine shutdown, when no server is running.
	Grace  time.Duration `json:"grace,omitempty"`  // 0 = the runner's default
	Signal string        `json:"signal,omitempty"` // "" = TERM
}

// TaskEnv returns the GPUPOOL_ variables that describe the member and its allocation, as KEY=VALUE.
func (s Spec) TaskEnv() []string {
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

// State is the lifecycle state of a member.
type State string

// The states of a member.
const (
	Starting State = "starting" // the program may already be running
	Running  State = "running"
	Exited   State = "exited"
)

// Exit is how a member ended.
type Exit struct {
	Code             int       `json:"code"`                // of the program; 128 + the signal's number when Signal is set
	Signal           string    `json:"signal,omitempty"`    // "SIGKILL"
	OOM              bool      `json:"oom,omitempty"`       // killed for its memory limit
	LostReason       string    `json:"lost,omitempty"`      // if set, why the real exit status is unknown
	KilledExternally bool      `json:"down,omitempty"`      // ended by a machine shutdown or crash, or by a pod disruption
	CutShort         bool      `json:"cut_short,omitempty"` // processes were left to kill at the end of its grace period
	Ended            time.Time `json:"ended"`

	Used *work.Usage `json:"used,omitempty"` // nil if it was not measured
}

// Status is the current state of a member.
type Status struct {
	ID         ID
	State      State
	PID        int    // of the program, while it runs; 0 = not known
	Exit       *Exit  // when State is Exited
	WaitReason string // why it is still Starting, if known

	Supervisor Supervisor // nil unless it runs on this machine; Wait and List leave it out
	RootPID    int        // with a Supervisor, once it runs: the process that all of its processes descend from
	PollsFile  string     // with a Supervisor: lists periodic requests that do not end a suspension; Forget removes it
}

// Runner starts and stops members. They outlive the process that started them, and a new Runner with the same
// state directory recovers them. Every implementation must pass runnertest.Run.
type Runner interface {
	// Start starts a member. It does nothing for an ID that was started before, even if that member has exited. An
	// error guarantees that the member is not running and never will under this ID. A command that cannot be
	// executed is not an error: the member exits with code 127 (not found) or 126 (not executable), with the
	// reason in its log.
	Start(ctx context.Context, s Spec) error

	// Stop signals a member's processes, and kills the remaining ones after the grace period. The signal is one of
	// work.Signals, or empty for SIGTERM. Stop returns once the request is durable, without waiting for the exit.
	//
	// A repeated Stop can shorten the grace period but not extend it, and sends a signal only if that differs from
	// the last one. Stopping an exited or unknown member succeeds, but an unknown signal is an error. After an
	// error the member may still be running, and the caller should retry.
	Stop(ctx context.Context, id ID, grace time.Duration, signal string) error

	// Wait blocks until all processes of a member have exited. For an unknown ID it returns immediately, with
	// Exit.LostReason set. After an error the member may still be running, and the caller should retry.
	Wait(ctx context.Context, id ID) (Status, error)

	// List lists every member that is not forgotten.
	List(ctx context.Context) ([]Status, error)

	// Forget removes the state of an exited member, but keeps its logs. It fails for a running member, and
	// succeeds for an unknown one.
	Forget(ctx context.Context, id ID) error
}

// Suspender is implemented by runners that can freeze a member.
type Suspender interface {
	// Suspend freezes all processes of a member and, if checkpointing is configured, moves their GPU memory to
	// host memory. On an error the member keeps running. Suspend is idempotent, and fails for an exited or unknown
	// member.
	Suspend(ctx context.Context, id ID) error

	// Resume continues a suspended member, and is idempotent. If its devices have changed, oldDevices lists the
	// previous ones in the same order. A member that cannot move stays suspended, and the error is
	// freeze.ErrCannotMove.
	Resume(ctx context.Context, id ID, oldDevices, devices []string) error
}

// Supervisor is implemented by runners of local processes. It is returned in Status, so that it stays reachable
// when the runner is wrapped.
type Supervisor interface {
	// PinnedDevices returns the devices that a suspended member must resume on, or nil if any will do.
	PinnedDevices(id ID) []string
	// CloseFence keeps a suspended member from opening its own GPUs until it is resumed. Without a fence it does nothing.
	CloseFence(id ID) error
	// Warn adds a line to the standard error of a running member.
	Warn(ctx context.Context, id ID, text string) error
}

// LogOptions selects a part of a member's output.
type LogOptions struct {
	Follow    bool  // stream until the member exits
	Tail      int   // only the last lines; 0 = all
	From      int64 // start at this byte offset in the whole output
	TailBytes int64 // only the last bytes; 0 = all

	Foreground bool // a member that was started with program.Foreground waits for this reader
}

// LogReader is implemented by runners that store the output of members.
type LogReader interface {
	// Logs returns a member's interleaved standard output and standard error, or fs.ErrNotExist. Closing the
	// reader or cancelling ctx ends a Follow.
	Logs(ctx context.Context, id ID, o LogOptions) (Log, error)
	// OutputFiles returns a tar archive of the files that a member wrote to its default working directory. The error is
	// fs.ErrNotExist if there is no such directory, or it was left empty.
	OutputFiles(ctx context.Context, id ID) (io.ReadCloser, error)
}

// UnknownOffset stands in for an unknown amount of earlier output: such a Log counts its offsets from this value or
// higher. It is beyond any offset that a client may have seen before.
const UnknownOffset = 1 << 50

// Log reads a member's output. One Read never mixes standard output and standard error.
type Log interface {
	io.ReadCloser
	// LastReadPosition returns the offset of the last Read in the whole output, and whether it was standard error.
	// Dropped output shows as a gap in the offsets. After io.EOF, an offset beyond the bytes read means that the output
	// ends with a gap.
	LastReadPosition() (offset int64, stderr bool)
}

// GapCounter is implemented by a Log that knows its gaps before it is read.
type GapCounter interface {
	// Missing returns the size of the gaps that lie ahead.
	Missing() int64
}

// MergeReporter is implemented by a Log whose two streams may have been merged on their way to it.
type MergeReporter interface {
	// Merged reports whether some of its standard output so far is no exact copy: standard error may be mixed in, and CRLF
	// may have become LF.
	Merged() bool
}

// TaskAccess is implemented by runners that support attach, exec and port forwarding. Its methods return
// ErrNotRunning for a member that has not started or has exited.
type TaskAccess interface {
	// Input attaches to a member's standard input. The member must have been started with one.
	Input(ctx context.Context, id ID) (Input, error)

	// Resize sets the size of a member's terminal.
	Resize(ctx context.Context, id ID, size work.Terminal) error

	// Signal sends a signal to a member's process group. Unlike Stop, it is not followed by SIGKILL.
	Signal(ctx context.Context, id ID, name string) error

	// Exec runs a command with the user, environment and devices of a member. The command ends with the member,
	// and gets SIGHUP when the session is closed. If it cannot be executed, the error is a *NotExecutedError.
	Exec(ctx context.Context, id ID, x Exec) (*Session, error)

	// Dial connects to a TCP port on which the member listens. It rejects the ports of other processes.
	Dial(ctx context.Context, id ID, port int) (net.Conn, error)
}

// ErrNotRunning means that a member has not started or has exited.
var ErrNotRunning = errors.New("it does not run")

// ErrInputCut is ErrNotRunning for a member whose standard input was closed by a broken connection. To the program, that
// looked like the end of its input.
var ErrInputCut = fmt.Errorf("%w, and a broken connection has closed its input", ErrNotRunning)

// Input writes to a member's standard input. A terminal accepts concurrent writers, and a pipe one at a time.
type Input interface {
	io.WriteCloser // Close detaches without sending EOF.
	// BytesWritten returns the number of bytes that earlier connections wrote to the pipe, and whether the pipe is
	// closed.
	BytesWritten() (n int64, ended bool)
	// End sends EOF to the program.
	End(ctx context.Context) error
}

// Exec is a command to run inside a member.
type Exec struct {
	Command   []string      `json:"command"`
	Env       []string      `json:"env,omitempty"` // added to the member's environment
	Terminal  work.Terminal `json:"terminal,omitzero"`
	LocalUser bool          `json:"typed,omitempty"` // the caller is the task's local Unix user, not only a token holder
}

// Session is a program that Exec started.
type Session struct {
	In       io.WriteCloser
	Out, Err io.Reader // Err is nil with a terminal
	Resize   func(work.Terminal) error
	Wait     func() (Exit, error)
	Close    func()
}

// NotExecutedError is the error for a command that could not be executed. Code is the exit code that a shell would use.
type NotExecutedError struct {
	Code   int    `json:"code"`
	Reason string `json:"why"`
}

func (e *NotExecutedError) Error() string { return e.Reason }
