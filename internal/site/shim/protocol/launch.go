package protocol

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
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

// Launch is the content of FileSpec: all that a shim needs to run a member.
type Launch struct {
	Spec      runner.Spec `json:"spec"`
	LogMaxMiB int         `json:"log_max_mib"`
	LogFiles  int         `json:"log_files"`

	Confinement

	Container *Container      `json:"container,omitempty"` // nil = it runs as a process
	User      *people.Account `json:"user,omitempty"`      // nil = the server's own
	Work      string          `json:"work,omitempty"`      // the default working directory, if User is set
	Secrets   secrets.Store   `json:"secrets"`             // the store's paths, and never a value
	Dirs      []string        `json:"dirs,omitempty"`      // see Entry
	Boot      string          `json:"boot,omitempty"`      // proc.BootID at the launch; 0.1.0 wrote none
	Fence     *DeviceFence    `json:"fence,omitempty"`     // nil = it can open every GPU
	UUIDs     bool            `json:"uuids,omitempty"`     // CUDA_VISIBLE_DEVICES has UUIDs, and never numbers
}

// Confinement is what limits a member to its share of the host.
type Confinement struct {
	Cgroup      string `json:"cgroup,omitempty"`        // directory of its cgroup v2; "" = none
	Cores       Cores  `json:"cores,omitempty"`         // its CPU affinity; empty = all cores
	OOMScoreAdj int    `json:"oom_score_adj,omitempty"` // the initial value; 0 = inherited
}

// Cores is a set of logical CPUs.
type Cores []int

// String formats the set as cpuset.cpus takes it.
func (c Cores) String() string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint([]int(c)), "[]"), " ", ",")
}

// DeviceFence is the device cgroup of one member. Root is prefixed to /dev and /proc/driver, for tests.
type DeviceFence struct {
	fence.Group
	Root string `json:"root,omitempty"`
}

// Container says how to run a member in a container. The runtime, such as podman run, must create the
// container itself, without a daemon, and stay in the foreground until that exits: the shim finds the
// processes inside as its descendants. The first of them must be an init.
type Container struct {
	Refused string   `json:"refused,omitempty"` // if set, the member exits at once with this in its log
	Run     []string `json:"run"`               // writes the pid of the init to PIDFile before the program starts
	PIDFile string   `json:"pid_file"`
	Name    string   `json:"name"`
	Exec    []string `json:"exec"`    // runs a command inside; flags, Name and the command are appended
	Remove  []string `json:"remove"`  // removes the container, and succeeds if there is none
	Killed  []string `json:"killed"`  // prints true if it was killed for its memory limit
	CDI     string   `json:"cdi"`     // the file that holds Devices while the container exists
	Devices cdi.Spec `json:"devices"` // the shim adds the environment to its one device
	Home    string   `json:"home"`    // the default of HOME
}

// RemoveTimeout bounds the removal of a container.
const RemoveTimeout = time.Minute

// Destroy removes the container and its CDI spec. If it fails, it returns the runtime's output.
func (c *Container) Destroy() (output string, err error) {
	defer os.Remove(c.CDI) //nolint:errcheck // The server tries again when it forgets the member.
	return runRuntime(c.Remove)
}

// OOMKilled asks the runtime whether the container was killed for its memory limit.
func (c *Container) OOMKilled() bool {
	out, err := runRuntime(c.Killed)
	return err == nil && strings.TrimSpace(out) == "true"
}

func runRuntime(command []string) (string, error) {
	if len(command) == 0 { // A refused container has no commands.
		return "", nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), RemoveTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput()
	return strings.ToValidUTF8(string(out), "?"), err
}

// ContainerPID returns the pid of a container's program, which is the first child of its init, and when
// the container was created. The pid is 0 if that child does not exist.
func ContainerPID(pidFile string) (pid int, created time.Time, exists bool) {
	info, err := os.Stat(pidFile)
	init := proc.ReadInt(pidFile)
	if err != nil || init == 0 {
		return 0, time.Time{}, false
	}
	if children := proc.Children(init, init); len(children) > 0 {
		pid = children[0]
	}
	return pid, info.ModTime(), true
}

// RuntimeDir returns a private directory that is removed when the member ends, however it ends.
func (l Launch) RuntimeDir(d Dir) string {
	if l.User != nil { // Another user cannot pass through the server's directories.
		return l.Work + ".run"
	}
	return d.Path("task.run")
}

// CleanUp removes a member's runtime directory and its v1 device cgroup. A v2 fence goes with the cgroup
// of its limits. The shim calls it, or the server if the shim was killed.
func (l Launch) CleanUp(d Dir) {
	_ = os.RemoveAll(l.RuntimeDir(d)) // What is left holds no GPU.
	if l.Fence != nil && l.Fence.V1 {
		cgroup.Remove(l.Fence.Dir)
	}
}

// MaxOOMScoreAdj makes a process the OOM killer's first victim.
//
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

// ProgramState is the content of FileState.
type ProgramState struct {
	PID       int       `json:"pid"`
	Since     uint64    `json:"since"` // proc.StartTime of PID, to detect its reuse; 0 = not known
	Started   time.Time `json:"started"`
	Container bool      `json:"container,omitempty"` // PID is that of the container's runtime
}

// StopRequest is the content of FileStop.
type StopRequest struct {
	Kill   time.Time `json:"kill"`             // the end of the grace period
	Signal string    `json:"signal,omitempty"` // see ParseSignal
}

// Terminated is the exit of a member that was stopped before its program could exit by itself.
func Terminated() runner.Exit {
	return runner.Exit{Code: 128 + int(syscall.SIGTERM), Signal: "SIGTERM"}
}

// ParseSignal reads a name without SIG, such as USR1. The empty name is SIGTERM.
func ParseSignal(name string) (syscall.Signal, error) {
	if name == "" {
		return syscall.SIGTERM, nil
	}
	if !slices.Contains(work.Signals(), name) {
		return 0, fmt.Errorf("signal %q is not known: use one of %s", name, strings.Join(work.Signals(), ", "))
	}
	return unix.SignalNum("SIG" + name), nil
}

// Ready is what a shim writes to descriptor 3 once the server need not wait for it any more: the member
// runs, has exited, or belongs to another shim.
const Ready = "ok"
