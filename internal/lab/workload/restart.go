package workload

import (
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// Assumptions of Restartable. No public trace records checkpointing or the GPU memory of training tasks.
const (
	restartableMinDuration = time.Hour // longer tasks checkpoint on a stop signal
	checkpointGrace        = 2 * time.Minute
	trainingMiB            = 16 * 1024.0 // GPU memory in use on each GPU, median, lognormal
	trainingSD             = 0.7
	trainingMaxMiB         = 72 * 1024
)

// Restartable returns a copy of the trace in which long training tasks checkpoint on a stop signal, so that they
// can restart at another size or place. It also generates their GPU memory use. Values that the trace already has
// are kept.
func (t *Trace) Restartable(seed uint64) *Trace {
	out := *t
	out.Tasks = slices.Clone(t.Tasks)
	rng := stats.NewRand(seed, 0x5a7e)
	checkpointing, training := 0, 0
	for i := range out.Tasks {
		x := &out.Tasks[i]
		if x.Class != "" && x.Class != Training {
			continue
		}
		training++
		used := int64(min(lognormal(rng, trainingMiB, trainingSD), trainingMaxMiB))
		if x.UsedMiB == 0 {
			x.UsedMiB = used
			if x.GPUMemoryMiB > 0 { // It cannot use more than it requested.
				x.UsedMiB = min(used, x.GPUMemoryMiB)
			}
		}
		if x.Duration > restartableMinDuration && x.Grace == 0 {
			x.Grace = checkpointGrace
			checkpointing++
		}
	}
	out.Synthetic = appendNote(t.Synthetic, fmt.Sprintf("training of more than %s (%.0f %% of it) is assumed to checkpoint within %s of "+
		"a stop signal; memory use is generated (seed %d)",
		restartableMinDuration, 100*float64(checkpointing)/float64(max(training, 1)), checkpointGrace, seed))
	return &out
}

// BusyFraction returns the fraction of requested GPU time spent in phases with a utilisation of at least
// threshold, assuming no contention.
func (t *Trace) BusyFraction(threshold float64) float64 {
	busyGPUSeconds, totalGPUSeconds := 0.0, 0.0
	for i := range t.Tasks {
		x := &t.Tasks[i]
		gpus := float64(x.GPUs) + float64(x.Milli)/1000
		totalGPUSeconds += gpus * x.Duration.Seconds()
		cycle, busy := time.Duration(0), time.Duration(0)
		for _, p := range x.Phases {
			cycle += p.For
			if p.Compute >= threshold {
				busy += p.For
			}
		}
		if cycle > 0 {
			busyGPUSeconds += gpus * max(0, x.Duration-x.LoadTime).Seconds() * float64(busy) / float64(cycle)
		}
	}
	return busyGPUSeconds / max(totalGPUSeconds, 1e-9)
}
