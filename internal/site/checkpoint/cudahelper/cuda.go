package cudahelper

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
)

// The types of CUDA's driver API, as in cuda.h of CUDA 12.8. Reserved fields are zero. CUDA 13.4
// named some of them, and zero there still means host memory.
type (
	uuid [16]byte

	lockArgs struct {
		timeoutMS uint32 // 0 means no timeout
		_         uint32
		_         [7]uint64
	}
	noArgs struct { // of checkpoint and unlock
		_ [8]uint64
	}
	gpuPair     struct{ from, to uuid }
	restoreArgs struct {
		pairs *gpuPair // every GPU of the process, or none
		count uint32
		_     [52]byte
	}
)

// library holds the functions that checkpoint a process. Each tag is a symbol of libcuda.
type library struct {
	Version     func(v *cudaVersion) result               `c:"cuDriverGetVersion"`
	Init        func(flags uint32) result                 `c:"cuInit"`
	DeviceCount func(n *int32) result                     `c:"cuDeviceGetCount"`
	DeviceUUID  func(u *uuid, device int32) result        `c:"cuDeviceGetUuid_v2"`
	DeviceTotal func(bytes *uint64, device int32) result  `c:"cuDeviceTotalMem_v2"`
	State       func(pid int32, s *state) result          `c:"cuCheckpointProcessGetState"`
	Lock        func(pid int32, args *lockArgs) result    `c:"cuCheckpointProcessLock"`
	Checkpoint  func(pid int32, args *noArgs) result      `c:"cuCheckpointProcessCheckpoint"`
	Restore     func(pid int32, args *restoreArgs) result `c:"cuCheckpointProcessRestore"`
	Unlock      func(pid int32, args *noArgs) result      `c:"cuCheckpointProcessUnlock"`
}

// cudaVersion is 1000 times the major version plus 10 times the minor version.
type cudaVersion int32

const (
	versionCheckpoint cudaVersion = 12080 // driver 570
	versionDeviceMap  cudaVersion = 13000 // driver 580: a process can be restored on other GPUs
)

func (v cudaVersion) String() string { return fmt.Sprintf("%d.%d", v/1000, v%1000/10) }

// state is a CUprocessState.
type state uint32

const (
	stateCheckpointed state = 2
	stateFailed       state = 3
)

func (s state) String() string {
	names := []string{protocol.Running, protocol.Locked, protocol.Checkpointed, "failed", "checkpointing", "restoring"}
	if int(s) < len(names) {
		return names[s]
	}
	return fmt.Sprintf("state-%d", uint32(s))
}

// result is a CUresult.
type result int32

const (
	success         result = 0
	invalidValue    result = 1
	outOfMemory     result = 2
	notInitialized  result = 3
	noDevice        result = 100
	operatingSystem result = 304
	illegalState    result = 401
	notReady        result = 600
	notPermitted    result = 800
	notSupported    result = 801
	driverMismatch  result = 803
)

func (r result) String() string {
	known := map[result]string{
		outOfMemory:    "memory ran out (CUDA error 2)",
		notInitialized: "CUDA is not initialised (CUDA error 3)",
		noDevice:       "the driver finds no GPU (CUDA error 100)",
		operatingSystem: "a system call failed (CUDA error 304): " +
			"this needs the process's own user with CAP_SYS_PTRACE, or root, in a pid namespace that shows the process; " +
			"or an earlier failure has left the process unusable",
		illegalState:   "the process is in the wrong state (CUDA error 401)",
		notReady:       "its GPU work did not end in time (CUDA error 600)",
		notPermitted:   "not permitted (CUDA error 800): this needs the process's own user with CAP_SYS_PTRACE, or root",
		notSupported:   "not supported by the driver (CUDA error 801): such as with managed memory, CUDA IPC before driver 610, MPS or MIG",
		driverMismatch: "libcuda.so.1 and the kernel's driver are of different versions (CUDA error 803): restart after a driver update",
	}
	return cmp.Or(known[r], fmt.Sprintf("CUDA error %d", int32(r)))
}

// actionError converts an action's CUresult to an error, or nil on success.
func actionError(c command, r result) error {
	switch {
	case r == success:
		return nil
	case c.action == protocol.Lock && r == notReady:
		return fmt.Errorf("process %d could not be locked within %s: %s", c.pid, c.lockTimeout, r)
	}
	return fmt.Errorf("%s of process %d failed: %s", c.action, c.pid, r)
}

// copyError is actionError for a checkpoint or restore. A failure of either can leave the process unusable, so the
// error also says whether the process must be killed.
func (l *library) copyError(c command, r result) error {
	err := actionError(c, r)
	if err == nil {
		return nil
	}
	var s state
	switch queryResult := l.State(int32(c.pid), &s); {
	case queryResult == success && s == stateFailed:
		return fmt.Errorf("%w. The driver marked the process as failed: it cannot be used any more and must be ended", err)
	case len(c.pairs) > 0 && s == stateCheckpointed: // A move to other GPUs failed, but it can be restored on its old ones.
	case c.action == protocol.Restore:
		return fmt.Errorf("%w. It stays locked and may be unusable, whatever is tried next: it should be ended", err)
	}
	return err
}

// stateOf returns the checkpoint state of a process. The error is of type refusal if the driver cannot tell. Any other
// error means that the process uses no GPU.
func (l *library) stateOf(pid int) (string, error) {
	var s state
	switch r := l.State(int32(pid), &s); r {
	case success:
		return s.String(), nil
	case invalidValue, notInitialized:
		return "", fmt.Errorf("process %d uses no GPU that the driver knows of (CUDA error %d)", pid, int32(r))
	default:
		return "", refuse("the driver does not report the state of process %d: %s", pid, r)
	}
}

// memoryOf adds up the memory of the named GPUs in MiB. If none is named or one is not found, it counts all GPUs.
func (l *library) memoryOf(devices []string) (mib int64, err error) {
	if r := l.Init(0); r != success {
		return 0, refuse("the memory of the GPUs is not known: cuInit: %s", r)
	}
	gpus, err := l.devices()
	var allMiB, namedMiB, found int64
	for i, u := range gpus {
		var bytes uint64
		if r := l.DeviceTotal(&bytes, int32(i)); r != success {
			return 0, refuse("the memory of the GPUs is not known: cuDeviceTotalMem: %s", r)
		}
		allMiB += int64(bytes >> 20)
		if slices.Contains(devices, u.String()) {
			namedMiB += int64(bytes >> 20)
			found++
		}
	}
	if len(devices) == 0 || found < int64(len(devices)) {
		namedMiB = allMiB
	}
	return namedMiB, err
}

// devices lists all GPUs. CUDA must be initialized.
func (l *library) devices() (all []uuid, err error) {
	var n int32
	r := l.DeviceCount(&n)
	for d := int32(0); d < n && r == success; d++ {
		all = append(all, uuid{})
		r = l.DeviceUUID(&all[d], d)
	}
	if r != success {
		err = refuse("the GPUs of this machine cannot be listed: %s", r)
	}
	return all, err
}

func (u uuid) String() string {
	return fmt.Sprintf("GPU-%x-%x-%x-%x-%x", u[:4], u[4:6], u[6:8], u[8:10], u[10:])
}

// parseUUID parses a name such as GPU-01234567-89ab-cdef-0123-456789abcdef.
func parseUUID(text string) (u uuid, err error) {
	b, err := hex.DecodeString(strings.ReplaceAll(strings.TrimPrefix(text, "GPU-"), "-", ""))
	copy(u[:], b)
	if err != nil || u.String() != "GPU-"+strings.ToLower(strings.TrimPrefix(text, "GPU-")) {
		return u, fmt.Errorf("expected a GPU's UUID such as GPU-01234567-89ab-cdef-0123-456789abcdef, got %q", text)
	}
	return u, nil
}
