package protocol

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cdi"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/runner/fence"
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

// Confinement is how a member is kept to its part of the host.
type Confinement struct {
	Cgroup      string `json:"cgroup,omitempty"`        // directory of its cgroup v2; "" = none
	Cores       Cores  `json:"cores,omitempty"`         // that it is pinned to; empty = all
	OOMScoreAdj int    `json:"oom_score_adj,omitempty"` // that it starts with; 0 = inherited
}

// Cores is a set of logical CPUs.
type Cores []int

// String formats the set as cpuset.cpus takes it.
func (c Cores) String() string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint([]int(c)), "[]"), " ", ",")
}

// DeviceFence is the fence of one member, in spec.json.
type DeviceFence struct {
	fence.Group
	Root string `json:"root,omitempty"`
}

// Container is a member that runs in a container. Another program, such as podman run,
// makes the container and stays in the foreground until it has ended; the shim stands above
// that as it does above a process. It finds the processes inside by their parents, so the
// container must be made by that program itself and not by a daemon, and an init inside
// must be their first.
type Container struct {
	Refused string   `json:"refused,omitempty"` // why it may not run: it ends at once, and its log says so
	Run     []string `json:"run"`               // writes the pid of the container's init to PIDFile before the program begins
	PIDFile string   `json:"pid_file"`
	Name    string   `json:"name"`
	Exec    []string `json:"exec"`    // runs another program in it, given flags, its name and a command
	Remove  []string `json:"remove"`  // removes the container, running or not; none is no error
	Killed  []string `json:"killed"`  // prints true when it was killed for its memory limit
	CDI     string   `json:"cdi"`     // the file that Devices is written to while the container is there
	Devices cdi.Spec `json:"devices"` // its one device is told the environment, too
	Home    string   `json:"home"`    // HOME, unless the task says another
}

// RemoveTimeout bounds the removal of a container.
const RemoveTimeout = time.Minute

// RunBounded runs a command that the shim or the runner needs the end of.
func RunBounded(command []string) (string, error) {
	if len(command) == 0 { // of a container that was refused
		return "", nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), RemoveTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput()
	return string(bytes.ToValidUTF8(out, []byte("?"))), err
}

// ContainerPID is the pid of the program in a container: its init's first child.
func ContainerPID(pidFile string) (pid int, since time.Time, known bool) {
	info, err := os.Stat(pidFile)
	init := proc.ReadInt(pidFile)
	if err != nil || init == 0 {
		return 0, time.Time{}, false
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", init, init))
	if err == nil {
		if first, _, _ := strings.Cut(strings.TrimSpace(string(b)), " "); first != "" {
			pid, _ = strconv.Atoi(first)
		}
	}
	return pid, info.ModTime(), true
}

// RuntimeDir is a private directory that is removed when the member ends, however it ends.
func RuntimeDir(f Dir, l Launch) string {
	if l.User != nil { // Another user cannot pass through the server's directories.
		return l.Work + ".run"
	}
	return f.Path("task.run")
}

// RemoveFence removes a member's v1 group. A v2 group goes with the member's limits.
func RemoveFence(l Launch) {
	if l.Fence != nil && l.Fence.V1 {
		cgroup.Remove(l.Fence.Dir)
	}
}

// When the host runs out of memory, the kernel kills the process with the highest sum of its own memory
// and oom_score_adj thousandths of the host's. A task's adjustment is 1000 minus the thousandths that it
// is entitled to, as for Kubernetes' Burstable pods. So tasks go before the system's processes, and the
// first to go is the one furthest above its entitlement.
const MaxOOMScoreAdj = 1000

// EntitledMiB is the host memory that a member may count on. The host of fake GPUs claims more memory than the
// machine has, and a share of that entitles to nothing.
func EntitledMiB(s runner.Spec, hostMiB int64) int64 {
	if s.MemoryShare > hostMiB {
		return s.MemoryMiB
	}
	return cmp.Or(s.MemoryShare, s.MemoryMiB)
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

// ParseSignal is the signal of a name without SIG; "" is TERM.
func ParseSignal(name string) (syscall.Signal, error) {
	if name == "" {
		return syscall.SIGTERM, nil
	}
	if !slices.Contains(work.Signals(), name) {
		return 0, fmt.Errorf("signal %q is not known: use one of %s", name, strings.Join(work.Signals(), ", "))
	}
	return unix.SignalNum("SIG" + name), nil
}

// Ready is what the shim says on descriptor 3 once Start may return: the member
// runs, or has ended, or another shim has it.
const Ready = "ok"
