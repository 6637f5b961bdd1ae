package elastic

import (
	"cmp"
	"math"
	"time"
)

// Price is the cost of parking or restarting a task: the time during which its GPUs do no useful work.
type Price struct {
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

// ParkPrice is the time to park and to wake a task that holds memMiB of GPU memory.
func (r CopyRate) ParkPrice(memMiB int64) Price {
	move := fixedCost + time.Duration(float64(memMiB)/float64(cmp.Or(r, defaultCopyRate))*float64(time.Second))
	return Price{Suspend: move, Resume: move}
}

// ParkPrice is the price on a host that has not measured its rate.
func ParkPrice(memMiB int64) Price { return CopyRate(0).ParkPrice(memMiB) }

// Measured returns the rate after a suspend that moved memMiB and took that long. The first measurement
// replaces the default, and each later one has a weight of a quarter. A suspend that is dominated by its
// fixed cost says nothing about the rate, and neither does one that spanned an outage of the server.
func (r CopyRate) Measured(memMiB int64, took time.Duration) CopyRate {
	const leastMiB, slowest = 1024, 100
	copying := took - fixedCost
	if memMiB < leastMiB || copying < fixedCost/4 {
		return r
	}
	rate := CopyRate(math.Round(float64(memMiB) / copying.Seconds()))
	switch {
	case rate < slowest:
		return r
	case r == 0:
		return rate
	}
	return (3*r + rate) / 4
}

// Total is the cost of suspending and resuming.
func (p Price) Total() time.Duration { return p.Suspend + p.Resume }

// The cost of a restart is assumed, for lack of published figures: 30 s to start the program, and 1 GiB/s to write
// its GPU memory to a shared file system and to read it back.
const (
	startUp             = 30 * time.Second
	storageMiBPerSecond = 1024
)

// RestartPrice estimates the time to checkpoint and restart a task with memMiB of GPU memory.
func RestartPrice(memMiB int64) Price {
	store := time.Duration(float64(memMiB) / storageMiBPerSecond * float64(time.Second))
	return Price{Suspend: store, Resume: startUp + store}
}

// Worth reports whether using milli thousandths of GPUs for the duration gain outweighs a price in GPU
// milliseconds.
func Worth(gain time.Duration, milli int, price int64) bool {
	return int64(gain.Seconds()*float64(milli)) > price
}

// WorthParking reports whether a task has been idle for as long as parking and waking it would take. The remaining
// idle time is unknown, and this rule costs at most twice the optimum (the ski rental problem; Karlin et al.,
// Competitive snoopy caching, Algorithmica 1988).
func WorthParking(idle time.Duration, p Price) bool { return idle >= p.Total() }
