package nvidia

import (
	"errors"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// ErrNoGPU means that this machine has no NVIDIA GPU, or no driver for it.
var ErrNoGPU = errors.New("no NVIDIA driver or GPU was found")

// driverError converts a failed helper call to a *driver.Error whose message starts with prefix.
func driverError(prefix string, err error) error {
	if err == nil {
		return nil
	}
	if noResponse, ok := errors.AsType[*noResponseError](err); ok {
		return driver.ErrPartiallyApplied.Errorf("%s: %s", prefix, noResponse)
	}
	nvmlErr, ok := errors.AsType[*protocol.Error](err)
	if !ok {
		return fmt.Errorf("%s: %w", prefix, err)
	}
	code, hint := driver.ErrHardware, ""
	switch nvmlErr.Code {
	case protocol.InUse:
		code = driver.ErrInUse
	case protocol.InsufficientResources:
		code = driver.ErrOverlap
		hint = "; the placement is occupied, or the GPU lacks the resources"
	case protocol.NoPermission:
		code = driver.ErrForbidden
		hint = "; run gpupool as root, or grant it NVIDIA's mig/config capability"
	case protocol.NotFound:
		code = driver.ErrNoDevice
	case protocol.GPULost:
		code = driver.ErrLost
	case protocol.ResetRequired:
		code = driver.ErrMode
	}
	return code.Errorf("%s: %s%s", prefix, nvmlErr, hint)
}

// isNVMLError reports whether err is an NVML error with one of these codes.
func isNVMLError(err error, codes ...int) bool {
	f, ok := errors.AsType[*protocol.Error](err)
	return ok && slices.Contains(codes, f.Code)
}
