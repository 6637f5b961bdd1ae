package idle

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

type (
	// Renew extends an external client's lease by its TTL. Clients and tasks may also report their load with it.
	Renew struct {
		Task  work.TaskID
		Epoch uint32
		Load  *float64 // from 0 to 1; nil if not reported
	}
	// Release returns the lease of an external client.
	Release struct {
		Task  work.TaskID
		Epoch uint32
	}
	// Wake resumes a parked (suspended) task once it has GPUs. A running task is marked as not idle.
	Wake lease.TaskRequest
	// Park suspends a running task at a user's request, and lends its GPUs.
	Park lease.TaskRequest
	// Resize pins each member of a task to a size in thousandths of GPUs; 0 unpins it.
	Resize struct {
		Task  work.TaskID
		Milli int
		By    string
	}
	// SetTerminalAttached reports whether a task's terminal is attached.
	SetTerminalAttached state.TerminalAttached
)

// UsageSample is the mean utilization of one slice over a period that ends now.
type UsageSample struct {
	Owner   work.Owner
	Period  time.Duration // the length of the period
	Compute float64       // share of the slice's compute in use, 0 to 1
	MemMiB  int64         // GPU memory in use at its end
}
