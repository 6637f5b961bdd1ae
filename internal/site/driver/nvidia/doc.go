// Package nvidia is the driver for the NVIDIA GPUs of this machine: it finds them
// through NVML, probes what each can do (capabilities.go), creates MIG instances, shares
// GPUs by MPS or time-slicing, and monitors their utilization and health.
//
// NVML lives in a helper process of the same binary (helper.go starts it, serve_*.go
// are it and the only files with cgo), because a fault in the library ends the process
// that loaded it. The driver itself is plain Go: it decides, and keeps a record of each
// part in a file, written before the first step on the hardware. docs/nvidia.md tells
// the whole; ADR 011 says why.
//
// Carve and Free look at the GPUs of their part; Observe and Usage at every GPU of the
// machine, side by side.
package nvidia

import (
	"errors"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// ErrNone says that this machine has no NVIDIA GPU that a driver speaks for.
var ErrNone = errors.New("no NVIDIA driver or GPU was found")

func refuse(code driver.Code, format string, args ...any) error {
	return &driver.Error{Code: code, Msg: fmt.Sprintf(format, args...)}
}

// explain makes a driver's error of a call that failed: doing says what was tried.
func explain(doing string, err error) error {
	if err == nil {
		return nil
	}
	if lost, is := errors.AsType[*lostAnswer](err); is {
		return refuse(driver.ErrUnclear, "%s: %s", doing, lost)
	}
	f, is := errors.AsType[*protocol.Error](err)
	if !is {
		return fmt.Errorf("%s: %w", doing, err)
	}
	code, more := driver.ErrHardware, ""
	switch f.Code {
	case protocol.InUse:
		code = driver.ErrInUse
	case protocol.InsufficientResources:
		code, more = driver.ErrOverlap, "; the placement is occupied, or the GPU lacks the resources"
	case protocol.NoPermission:
		code, more = driver.ErrForbidden, "; run gpupool as root, or grant it NVIDIA's mig/config capability"
	case protocol.NotFound:
		code = driver.ErrNoDevice
	case protocol.GPULost:
		code = driver.ErrLost
	case protocol.ResetRequired:
		code = driver.ErrMode
	}
	return refuse(code, "%s: %s%s", doing, f, more)
}

// isFault tells whether NVML refused with one of these codes.
func isFault(err error, codes ...int) bool {
	f, is := errors.AsType[*protocol.Error](err)
	if !is {
		return false
	}
	return slices.Contains(codes, f.Code)
}
