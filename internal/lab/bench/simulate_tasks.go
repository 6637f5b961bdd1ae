package bench

import (
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// The generated workload. The load is chosen so that a queue forms at the daily peak and drains a
// few hours later.
const (
	generatedLoad    = 0.7 // requested GPUs as a share of the cluster's
	diurnalAmplitude = 0.3 // amplitude of the arrival rate, which peaks at noon
	medianDuration   = 10 * time.Minute
	sigmaDuration    = 1.5
	maxDuration      = 48 * time.Hour
	generatedTenants = 20
)

// sizeMix returns the request sizes in thousandths of a GPU, and how often each occurs. A size of 0
// stands for a random fraction.
func sizeMix() (sizes []int, shares []float64) {
	return []int{143, 0, 1000, 2000, 4000, 8000}, []float64{0.20, 0.20, 0.36, 0.10, 0.07, 0.07}
}

// Random fractional requests are uniformly distributed between these bounds, in thousandths of a GPU.
const minFraction, maxFraction = 50, 700

const sizeMixText = "20 % 1/7 GPU, 20 % 0.05 to 0.7 GPU, 36 % 1 GPU, 10 % 2 GPUs, 7 % 4 GPUs, 7 % 8 GPUs"

// generateTasks generates n random tasks for a cluster, deterministically for a given seed. A task that would need more
// than the whole cluster requests one GPU instead.
func generateTasks(n int, seed uint64, gpus int) *workload.Trace {
	rng := stats.NewRand(seed, 0x51a7e)
	tenants := make([]string, generatedTenants)
	tenantWeights := workload.Zipf(generatedTenants, 1)
	for i := range tenants {
		tenants[i] = fmt.Sprintf("tenant-%02d", i+1)
	}
	perSecond := generatedLoad * float64(gpus) / (meanTaskGPUs(gpus) * meanTaskSeconds())
	tasks := make([]workload.Task, n)
	at := 0.0 // seconds
	for i := range tasks {
		x := &tasks[i]
		x.Submit = work.Seconds(at)
		x.Duration = drawDuration(rng)
		x.GPUs, x.Milli = drawSize(rng, gpus)
		x.Tenant = tenants[stats.Bucket(tenantWeights, rng.Float64())]
		x.Priority = []string{"high", "normal", "low"}[stats.Bucket([]float64{0.1, 0.6, 0.3}, rng.Float64())]
		x.Utilisation = -1                                                                         // unknown
		rate := perSecond * (1 - diurnalAmplitude*math.Cos(2*math.Pi*at/(24*time.Hour).Seconds())) // the day begins at midnight
		at += rng.ExpFloat64() / rate
	}
	return &workload.Trace{Name: "generated", Synthetic: "all of it", Tasks: tasks}
}

func drawDuration(rng *rand.Rand) time.Duration {
	d := time.Duration(float64(medianDuration) * math.Exp(sigmaDuration*rng.NormFloat64()))
	return min(max(d, time.Second), maxDuration)
}

// meanTaskSeconds is the mean of drawDuration, ignoring its limits, which change it by about 1 %.
func meanTaskSeconds() float64 {
	return medianDuration.Seconds() * math.Exp(sigmaDuration*sigmaDuration/2)
}

// drawSize returns either whole GPUs or thousandths of one GPU. The other result is 0.
func drawSize(rng *rand.Rand, maxGPUs int) (gpus, milli int) {
	sizes, shares := sizeMix()
	switch size := sizes[stats.Bucket(shares, rng.Float64())]; {
	case size == 0:
		return 0, minFraction + rng.IntN(maxFraction-minFraction+1)
	case size < 1000:
		return 0, size
	case size <= 1000*maxGPUs:
		return size / 1000, 0
	}
	return 1, 0
}

// meanTaskGPUs is the mean of drawSize.
func meanTaskGPUs(maxGPUs int) float64 {
	sum := 0.0
	sizes, shares := sizeMix()
	for i, milli := range sizes {
		switch {
		case milli == 0:
			milli = (minFraction + maxFraction) / 2
		case milli > 1000*maxGPUs:
			milli = 1000
		}
		sum += shares[i] * float64(milli) / 1000
	}
	return sum
}
