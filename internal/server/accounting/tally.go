package accounting

import (
	"math"
	"slices"
	"sort"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Tally estimates the GPUs that a pool would need in dynamic mode, which shares GPUs and suspends idle tasks. It covers
// about a week, in bounded memory. A park is a simulated suspension, and a wake a simulated resumption.
type Tally struct {
	Since               work.Time `json:"since"` // start of this tally
	At                  work.Time `json:"at"`    // usage is accrued up to here
	AllocatedGPUSeconds float64   `json:"held"`  // what the pool actually allocated
	DynamicGPUSeconds   float64   `json:"need"`  // what it would have allocated in dynamic mode
	BusyGPUSeconds      float64   `json:"busy"`  // of tasks that were not idle
	Parks               int       `json:"parks"`
	WakesByDemand       []int     `json:"wakes,omitempty"` // histogram of the pool's demand at each wake; see bin
	Peak                float64   `json:"most"`            // peak GPUs in dynamic mode

	Previous *Tally `json:"before,omitempty"` // the previous week

	// These are the current amounts in thousandths of a GPU, from which the totals above accrue. For example, 500 held
	// for a minute adds 30 GPU seconds.
	AllocatedMilli int `json:"-"`
	DynamicMilli   int `json:"-"`
	BusyMilli      int `json:"-"`
}

// reset clears the tally.
func (t *Tally) reset(now work.Time) { *t = Tally{Since: now, At: now} }

// accrue adds the usage up to now, at the current rates. A tally older than tallyPeriod is first moved to Previous.
func (t *Tally) accrue(now work.Time) {
	if now <= t.At {
		return
	}
	if t.At.Sub(t.Since) > tallyPeriod {
		previous := *t
		previous.Previous = nil
		*t = Tally{
			Since:          t.At,
			At:             t.At,
			Previous:       &previous,
			AllocatedMilli: t.AllocatedMilli,
			DynamicMilli:   t.DynamicMilli,
			BusyMilli:      t.BusyMilli,
		}
	}
	gpuSecondsPerMilli := now.Sub(t.At).Seconds() / 1000
	t.AllocatedGPUSeconds += gpuSecondsPerMilli * float64(t.AllocatedMilli)
	t.DynamicGPUSeconds += gpuSecondsPerMilli * float64(t.DynamicMilli)
	t.BusyGPUSeconds += gpuSecondsPerMilli * float64(t.BusyMilli)
	t.Peak = max(t.Peak, float64(t.DynamicMilli)/1000)
	t.At = now
}

// tallyPeriod is the age at which a tally is rotated. An estimate covers the current and the previous one.
const tallyPeriod = 7 * 24 * time.Hour

// recordWake records a wake. DynamicMilli must already include the woken task.
func (t *Tally) recordWake() {
	b := bin((t.DynamicMilli + 999) / 1000)
	for len(t.WakesByDemand) <= b {
		t.WakesByDemand = append(t.WakesByDemand, 0)
	}
	t.WakesByDemand[b]++
}

// binsPerDoubling is the histogram's resolution. Below twice this value, each GPU count has its own bin.
const binsPerDoubling = 64

// bin returns the index of a GPU count in the log-linear histogram Tally.WakesByDemand.
// Counts up to 127 have a bin each, those from 128 to 255 share a bin in twos, those from 256 to 511 in fours, and so
// on.
func bin(gpus int) int {
	b := 0
	for gpus >= 2*binsPerDoubling {
		gpus >>= 1
		b += binsPerDoubling
	}
	return b + gpus
}

// binMax returns the largest GPU count in a bin.
func binMax(b int) int {
	shift := 0
	for b >= 2*binsPerDoubling {
		b -= binsPerDoubling
		shift++
	}
	return (b+1)<<shift - 1
}

// targetWakeHitRate is the fraction of wakes that must find a free GPU at the recommended pool size.
const targetWakeHitRate = 0.9

// Estimate compares a pool's actual allocation with dynamic mode.
type Estimate struct {
	For           time.Duration // the period covered
	Static        float64       // mean GPUs actually held
	Mean          float64       // mean GPUs in dynamic mode
	Peak          float64       // peak GPUs in dynamic mode
	GPUs          int           // pool size that meets targetWakeHitRate, or the peak if there were no wakes
	Parks         int
	Wakes         int
	Idle          float64 // idle fraction of the GPU time actually held
	IdleIfDynamic float64 // the same in dynamic mode
}

// Estimate summarizes the tally as of now, without modifying it. hostSize, in GPUs, matters because a parked task
// must resume on the same host.
func (t *Tally) Estimate(now work.Time, hostSize int) Estimate {
	merged := *t
	merged.WakesByDemand = slices.Clone(t.WakesByDemand)
	merged.accrue(now)
	merged.mergePrevious()
	e := Estimate{For: now.Sub(merged.Since), Peak: merged.Peak, Parks: merged.Parks}
	if s := e.For.Seconds(); s > 0 {
		e.Static = merged.AllocatedGPUSeconds / s
		e.Mean = merged.DynamicGPUSeconds / s
	}
	e.Idle = 1 - merged.BusyGPUSeconds/max(merged.AllocatedGPUSeconds, 1e-9)
	e.IdleIfDynamic = 1 - merged.BusyGPUSeconds/max(merged.DynamicGPUSeconds, 1e-9)
	if merged.AllocatedGPUSeconds == 0 {
		e.Idle = 0
		e.IdleIfDynamic = 0
	}
	for _, n := range merged.WakesByDemand {
		e.Wakes += n
	}
	e.GPUs = int(math.Ceil(merged.Peak - 1e-9)) // A rounding error must not add a GPU.
	if e.Wakes > 0 {
		e.GPUs = merged.minPoolSize(max(hostSize, 1), e.Wakes)
	}
	return e
}

// mergePrevious merges the previous week into t.
func (t *Tally) mergePrevious() {
	prev := t.Previous
	if prev == nil {
		return
	}
	t.Since = prev.Since
	t.AllocatedGPUSeconds += prev.AllocatedGPUSeconds
	t.DynamicGPUSeconds += prev.DynamicGPUSeconds
	t.BusyGPUSeconds += prev.BusyGPUSeconds
	t.Parks += prev.Parks
	t.Peak = max(t.Peak, prev.Peak)
	for i, n := range prev.WakesByDemand {
		if i >= len(t.WakesByDemand) {
			t.WakesByDemand = append(t.WakesByDemand, 0)
		}
		t.WakesByDemand[i] += n
	}
}

// minPoolSize searches for the smallest pool that meets targetWakeHitRate.
func (t *Tally) minPoolSize(hostSize, wakes int) int {
	allowedMisses := (1 - targetWakeHitRate) * float64(wakes)
	// Double the size until it is enough, and then bisect.
	low, high := 1, 1
	for t.expectedMisses(high, hostSize) > allowedMisses {
		low, high = high+1, 2*high
	}
	return low + sort.Search(high-low, func(i int) bool { return t.expectedMisses(low+i, hostSize) <= allowedMisses })
}

// expectedMisses returns the expected number of wakes that find their host full, in a pool of equal hosts and one
// smaller host for the remainder. It assumes that every task is on a random host, chosen in proportion to its size.
func (t *Tally) expectedMisses(gpus, hostSize int) (sum float64) {
	for b, n := range t.WakesByDemand {
		if n == 0 {
			continue
		}
		others := binMax(b) - 1 // GPUs that other tasks needed at these wakes
		probHostFull := 0.0
		for counted := 0; counted < gpus; { // One pass covers all full-size hosts, and another the remainder.
			size := min(hostSize, gpus-counted)
			hosts := 1
			if size == hostSize {
				hosts = (gpus - counted) / hostSize
			}
			share := float64(size) / float64(gpus)
			// Multiply the chance that the task is on such a host by the chance that the others fill that host.
			probHostFull += float64(hosts) * share * binomialTail(size, others, share)
			counted += hosts * size
		}
		sum += float64(n) * probHostFull
	}
	return sum
}

// binomialTail returns the probability of at least k successes in n trials of probability p.
func binomialTail(k, n int, p float64) float64 {
	if p >= 1 {
		if n >= k {
			return 1
		}
		return 0
	}
	below := 0.0
	term := math.Exp(float64(n) * math.Log1p(-p))
	for i := range min(k, n+1) {
		below += term
		term *= float64(n-i) / float64(i+1) * p / (1 - p)
	}
	return max(0, 1-below)
}
