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

// explain makes a driver's error of a call that failed: doing says what was tried.
func explain(doing string, err error) error {
	if err == nil {
		return nil
	}
	if lost, is := errors.AsType[*lostAnswer](err); is {
		return driver.Errorf(driver.ErrUnclear, "%s: %s", doing, lost)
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
	return driver.Errorf(code, "%s: %s%s", doing, f, more)
}

// isFault tells whether NVML refused with one of these codes.
func isFault(err error, codes ...int) bool {
	f, is := errors.AsType[*protocol.Error](err)
	return is && slices.Contains(codes, f.Code)
}
