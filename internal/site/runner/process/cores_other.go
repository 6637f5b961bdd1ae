//go:build !linux

package process

import (
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// allowedCores returns none, because only Linux can pin a process to cores.
func allowedCores() protocol.Cores { return nil }
