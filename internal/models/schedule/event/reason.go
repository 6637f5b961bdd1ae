package event

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Reason says why an engine changed its phase.
type Reason struct {
	Code   string
	Detail string // the figures that decided it, or the engine's error; it names no other model

	// Who gained, if anyone did.
	ForModel string
	ForTask  work.TaskID
}

// The codes of a Reason. Metrics and the API use them.
const (
	Requested  = "requested"
	Prewarmed  = "prewarmed" // a first engine or a replica starts ahead of demand
	Adopted    = "adopted"
	GPUMemory  = "gpu_memory"
	HostMemory = "host_memory"
	Unloads    = "unloads" // another model's setting of that name
	Changed    = "changed"
	Resized    = "resized"
	Moved      = "moved"
	Expired    = "ttl"
	Operator   = "operator"
	Removed    = "removed"
	ScaledDown = "scaled_down"
	Reclaimed  = "reclaimed" // its worker's GPUs went to a task or to another worker
	Failed     = "failed"
)

// Because returns a reason with a formatted detail.
func Because(code, format string, args ...any) Reason {
	return Reason{Code: code, Detail: fmt.Sprintf(format, args...)}
}

// InFavourOf returns the reason with the model that gained.
func (r Reason) InFavourOf(model string) Reason {
	r.ForModel = model
	return r
}
