// Package driver defines the interface between a site (the backend that carries out the scheduler's decisions) and its
// GPUs. A driver manages this machine or, in package fake, any number of simulated hosts.
//
// A slice is a whole GPU, a MIG instance or a share (a fraction under MPS or time-slicing). A part is the set of
// slices that one member of a task holds; only a gang has several members. The part's owner is the triple of task,
// epoch and member, where the epoch increases with each new allocation of the task.
//
// Every call is idempotent, so it can be retried after a lost response or a restart. The cost of Observe and Usage
// grows with the number of hosts; they are polled every few seconds, off the scheduling path.
package driver

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Driver allocates and releases GPU slices. Every implementation passes drivertest.Run.
type Driver interface {
	// Observe reports the current hosts, GPU health and allocations.
	Observe(ctx context.Context) (Inventory, error)

	// CreateSlices atomically allocates the slices of a part, and returns the CUDA_VISIBLE_DEVICES entry of each, in
	// order. Repeating it returns the same devices. Owners are never reused, so a CreateSlices after Free fails with
	// ErrFreed. Errors are of type *Error. Isolating tenants is the caller's responsibility.
	//
	// Calling it for an existing owner with the same GPUs and different sizes resizes the part in place: a share
	// can grow or shrink, and whole GPUs and shares can be converted into each other. Devices are unchanged, and
	// running processes may exceed the new size until they adapt. A resize fails with ErrOverlap if it does not
	// fit, and with ErrIllegal if the GPUs or their order differ, a size is invalid, or a MIG instance would
	// change. A failed resize changes nothing.
	CreateSlices(ctx context.Context, p Part) ([]string, error)

	// Free releases an owner's slices, including those of an interrupted CreateSlices. It succeeds if there are none,
	// and fails with ErrInUse while a process uses one.
	Free(ctx context.Context, host string, o work.Owner) error

	// Access returns the environment, device nodes and mounts that an owner's processes need. It fails with
	// ErrNoDevice if the owner has no slices.
	Access(ctx context.Context, host string, o work.Owner) (Access, error)

	// Usage samples every allocated slice.
	Usage(ctx context.Context) ([]Sample, error)

	// Close releases the driver's own resources. Allocations persist.
	Close() error
}

// Access is the minimal setup with which a process can use the slices of its part.
type Access struct {
	Env         []string // KEY=VALUE, in addition to CUDA_VISIBLE_DEVICES
	DeviceNodes []string // such as /dev/nvidia0
	Mounts      []string // host paths to mount at the same path, such as the pipes of an MPS daemon
	// GPUs are the physical GPUs of the part, one for each slice, in order.
	GPUs []Device
	// MPS is set if the part's processes are clients of an MPS daemon.
	MPS *MPS
}

// MPS describes the daemon that serves a share.
type MPS struct {
	Control string `json:"control"` // path of nvidia-cuda-mps-control
	Pipe    string `json:"pipe"`    // its CUDA_MPS_PIPE_DIRECTORY
	Shm     string `json:"shm"`     // host directory that is the daemon's /dev/shm; a container needs it as its own
}

// Device identifies the physical GPU of a slice on its host.
type Device struct {
	UUID string `json:"uuid"`
	// Index is the GPU's position in PCI bus order among all GPUs that the driver lists, which is
	// its number under CUDA_DEVICE_ORDER=PCI_BUS_ID and in nvidia-smi. It is -1 if a number would be
	// ambiguous, because a GPU is lost.
	Index int `json:"index"`
	// Minor is the N of /dev/nvidiaN, which can differ from Index. It is -1 where GPUs have no
	// device node of their own, as in WSL2.
	Minor int `json:"minor"`
	// MIG reports that the slice is a MIG instance, even if a whole GPU was requested.
	MIG bool `json:"mig,omitempty"`
	// PCI is the GPU's bus ID as NVML gives it, or "" if it is not known.
	PCI string `json:"pci,omitempty"`
}

// Part is the allocation of one member of a task on one host.
type Part struct {
	Owner      work.Owner
	Tenant     string
	Host       string
	Slices     []Slice
	TimeSliced bool       // use time-slicing instead of MPS, because other tenants may share the GPU
	User       *work.User // the Unix user that may open the GPUs; nil for the server's own
}

// Slice is a slice on the GPU with the given UUID.
type Slice struct {
	GPUID string
	work.Slice
}

// Inventory is a snapshot of a driver's hosts.
type Inventory struct {
	Models      []gpu.Model    // GPU models, with the MIG geometry that the driver reports
	Hosts       []gpu.HostInfo // reachable hosts
	Unreachable []string       // unreachable hosts, which keep their allocations and tasks
	Partial     bool           // the snapshot is partial, so a missing host may still exist
	Verdicts    []Verdict      // one for each unhealthy GPU; all others are healthy
	Faults      []Fault        // recent faults, oldest first for each GPU
	Parts       []ObservedPart // existing allocations
}

// Verdict reports an unhealthy GPU and the action to take. An unhealthy host has a verdict for each GPU.
type Verdict struct {
	GPUID  string
	Action gpu.Verdict // cordon, drain or broken
	Reason string      // such as "XID 48 (double-bit ECC error)"
	Remedy string      // how to repair it once drained, such as "nvidia-smi --gpu-reset -i 3"; may be empty

	// ForeignMiB is above 0 if the only reason for a cordon is that other programs use the GPU. It is their memory.
	// With HostFaults, it counts only if an operator has overruled those.
	ForeignMiB int64
	// External says that the GPU is not faulty: its node is cordoned or tainted, or an unmanaged pod uses it.
	External bool
	// Excluded says that the only reason for a cordon is that an admin has excluded the GPU in the configuration.
	Excluded bool

	// HostFaults identifies the faults that put all GPUs of the host in doubt. Each occurrence is one word.
	HostFaults string
	// Precaution says that HostFaults are the only reason for a cordon, so an operator may overrule it.
	Precaution bool
}

// Fault is an application error reported by the hardware, such as an illegal memory access. It does not imply that
// the GPU is unhealthy.
//
// GPUID and At identify a fault, so that it is counted once however often Observe reports it, even across
// restarts. At strictly increases for each GPU. A driver reports a fault for at least ten minutes, but need only
// keep the last 64 for each GPU.
type Fault struct {
	GPUID       string
	At          time.Time
	Owner       work.Owner // owner of the affected slice; zero if unknown or if the whole GPU is affected
	Code        string     // such as "XID 31"
	Description string     // such as "GPU memory page fault"
}

// AppendFault appends to a GPU's faults, maintaining the order and the limit that Fault describes.
func AppendFault(faults []Fault, f Fault) []Fault {
	if n := len(faults); n > 0 && !f.At.After(faults[n-1].At) {
		f.At = faults[n-1].At.Add(time.Nanosecond)
	}
	const kept = 64
	faults = append(faults, f)
	return faults[max(0, len(faults)-kept):]
}

// ObservedPart identifies a part that exists on a host.
type ObservedPart struct {
	Host  string
	Owner work.Owner
}

// Sample is a utilization measurement of one slice. A negative value means unknown, not idle.
type Sample struct {
	At      time.Time
	GPUID   string
	Owner   work.Owner
	Compute float64 // share of the slice's compute in use, 0 to 1
	MemMiB  int64   // memory in use
	Procs   int     // processes attached

	ShareMiB int64   // memory promised to a share; 0 for other slices
	Strays   []Stray // other tasks' processes on the slice; their memory is not in MemMiB
}

// Stray is a process on a GPU that its task does not hold.
type Stray struct {
	Owner work.Owner // the task member that the process belongs to
	PID   int
}

// Code classifies a driver error.
type Code string

// The codes of driver errors.
const (
	ErrOverlap          Code = "overlap"           // the placement is occupied, or the slice does not fit
	ErrIllegal          Code = "illegal_placement" // unknown profile, or invalid placement or size
	ErrMode             Code = "mode"              // the GPU is in the wrong MIG mode
	ErrInUse            Code = "in_use"            // a process or a child instance is on it
	ErrFreed            Code = "freed"             // the owner was freed already
	ErrNoDevice         Code = "no_device"         // no such host or GPU
	ErrLost             Code = "device_lost"       // the GPU no longer responds
	ErrHardware         Code = "hardware"          // any other failure of the hardware or its driver
	ErrPartiallyApplied Code = "unclear"           // the caller must retry Free
	ErrForbidden        Code = "forbidden"         // gpupool may not use this GPU
)

// Error is a failed driver call.
type Error struct {
	Code Code
	Msg  string
}

func (e *Error) Error() string { return e.Msg }

// Errorf returns an *Error with a formatted message.
func (code Code) Errorf(format string, args ...any) error {
	return &Error{Code: code, Msg: fmt.Sprintf(format, args...)}
}

// CompareOwners orders owners by task, epoch and member.
func CompareOwners(a, b work.Owner) int {
	return cmp.Or(cmp.Compare(a.Task, b.Task), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Member, b.Member))
}
