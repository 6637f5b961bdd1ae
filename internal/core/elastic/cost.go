package elastic

import (
	"cmp"
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Cost is the cost of parking a task (suspending it, with its GPU memory moved to host memory) or of restarting it: the
// time during which its GPUs do no useful work.
type Cost struct {
	Suspend time.Duration
	Resume  time.Duration
}

// fixedCost is the fixed cost of a suspend or a resume, beside copying the GPU memory.
const fixedCost = time.Second

// CopyRate is how fast a host moves GPU memory to host memory and back, in MiB/s. The zero value means
// that the host has not measured it.
type CopyRate int64

// defaultCopyRate is the published 2.6 GB/s: llmux reports 12 s to checkpoint 31 GB.
const defaultCopyRate CopyRate = 2480

// ParkCost is the time to park and to wake a task that holds memMiB of GPU memory.
func (r CopyRate) ParkCost(memMiB int64) Cost {
	move := fixedCost + work.Seconds(float64(memMiB)/float64(cmp.Or(r, defaultCopyRate)))
	return Cost{Suspend: move, Resume: move}
}

// ParkCost is CopyRate.ParkCost at the default rate.
func ParkCost(memMiB int64) Cost { return CopyRate(0).ParkCost(memMiB) }

// WithSample returns the rate updated with a suspend that moved memMiB in the time elapsed. The first sample replaces
// the default, and each later one has a weight of a quarter. It ignores a suspend that is dominated by its fixed cost,
// or that is implausibly slow, as when it spanned an outage of the server.
func (r CopyRate) WithSample(memMiB int64, elapsed time.Duration) CopyRate {
	const minSampleMiB, minPlausibleRate = 1024, 100
	copying := elapsed - fixedCost
	if memMiB < minSampleMiB || copying < fixedCost/4 {
		return r
	}
	rate := CopyRate(math.Round(float64(memMiB) / copying.Seconds()))
	switch {
	case rate < minPlausibleRate:
		return r
	case r == 0:
		return rate
	}
	return (3*r + rate) / 4
}

// Total is the cost of suspending and resuming.
func (c Cost) Total() time.Duration { return c.Suspend + c.Resume }

// The cost of a restart is assumed, for lack of published figures: 30 s to start the program, and 1 GiB/s to write
// its GPU memory to a shared file system and to read it back.
const (
	startUp             = 30 * time.Second
	storageMiBPerSecond = 1024
)

// RestartCost estimates the time to checkpoint and restart a task with memMiB of GPU memory.
func RestartCost(memMiB int64) Cost {
	store := work.Seconds(float64(memMiB) / storageMiBPerSecond)
	return Cost{Suspend: store, Resume: startUp + store}
}

// OutweighsCost reports whether gaining milli thousandths of a GPU for the duration gain is worth more than cost, which
// is in GPU-milliseconds.
func OutweighsCost(gain time.Duration, milli int, cost int64) bool {
	return int64(gain.Seconds()*float64(milli)) > cost
}

// WorthParking reports whether a task has been idle for as long as parking and waking it would take. The remaining
// idle time is unknown, and this rule costs at most twice the optimum (the ski rental problem; Karlin et al.,
// Competitive snoopy caching, Algorithmica 1988).
func WorthParking(idle time.Duration, p Cost) bool { return idle >= p.Total() }
