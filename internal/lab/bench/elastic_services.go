package bench

import (
	"context"
	"math"
	"path/filepath"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// The SLOs of the elastic scenarios, and the parameters of the "market" scenario, a model marketplace.
const (
	maxLateFraction    = 0.10            // of requests that wait more than 10 s to start
	maxSlowdown        = 1.10            // at p95, for requests and tasks
	serviceIdleTimeout = 6 * time.Second // suspending idle services early keeps GPUs free for those that resume
	marketLength       = 24 * time.Hour
)

// market runs one always-on service per model of a model marketplace.
func (o *ElasticOptions) market(ctx context.Context) (*ElasticScenario, error) {
	dir := ""
	if o.hasTrace("serving") {
		dir = filepath.Join(o.Trace, "serving")
	}
	t, err := workload.Market(dir, workload.MarketOptions{Models: o.Models, Length: marketLength, Seed: o.Seed})
	if err != nil {
		return nil, err
	}
	// Models are listed by popularity. Shuffle them, or the popular ones would all land on the first hosts.
	rng := stats.NewRand(o.Seed, 0x5a0f)
	rng.Shuffle(len(t.Tasks), func(i, j int) { t.Tasks[i], t.Tasks[j] = t.Tasks[j], t.Tasks[i] })
	s, err := sizeServices(ctx, t, len(t.Tasks), serviceIdleTimeout, func(o *sim.Outcome) bool {
		return o.StartedWithin10s >= 1-maxLateFraction
	})
	if err != nil {
		return nil, err
	}

	// With one GPU per service nothing waits for a GPU, which isolates the cost of parking (suspending idle services).
	uncontended, err := replayOn(ctx, len(t.Tasks), sim.Setup{Trace: t, Elastic: sim.ParkAfter(serviceIdleTimeout)}, work.Dynamic)
	if err != nil {
		return nil, err
	}
	s.Runs++
	s.SlowdownParkingOnly = new(uncontended.RequestSlowdownP95)
	s.notef("p95 slowdown is %.2f with one GPU per service (bursts exceed the concurrency of %d), "+
		"%.2f with parking added, and %.2f on %d GPUs. The first increase is the cost of parking, the second of waiting for GPUs",
		*s.SlowdownStatic, sim.InferenceConcurrency, uncontended.RequestSlowdownP95, *s.SlowdownP95, s.GPUsPooled)
	return s, nil
}

// sizeServices compares one GPU per task with the smallest pool whose outcome satisfies meetsSLO. Runs that exceed
// maxLateFraction are rejected early.
func sizeServices(ctx context.Context, t *workload.Trace, staticGPUs int, idleTimeout time.Duration, meetsSLO func(*sim.Outcome) bool) (*ElasticScenario, error) {
	s := &ElasticScenario{Synthetic: t.Synthetic, GPUsStatic: staticGPUs, Tasks: len(t.Tasks)}
	// run aborts a simulation in which more than the fraction maxLate of requests start late. 0 disables that limit.
	run := func(gpus int, mode work.PoolMode, maxLate float64) (*sim.Outcome, error) {
		s.Runs++
		return replayOn(ctx, gpus, sim.Setup{Trace: t, Elastic: sim.ParkAfter(idleTimeout), MaxLateFraction: maxLate}, mode)
	}
	static, err := run(staticGPUs, work.Static, 0)
	if err != nil {
		return nil, err
	}

	// Search between a lower bound and the static size. The bound comes from the GPU hours in which the static run
	// served at least one request: 240 busy hours in a simulated day need at least 10 GPUs.
	busyHours := static.HoursHeld * (1 - static.UnusedOfAllocated)
	s.Bound = max(1, int(math.Ceil(busyHours/static.SimulatedTime.Hours()-1e-9)))
	s.BoundDescription = "the mean number of busy GPUs with one GPU per task; fewer cannot do the same work at the same concurrency"
	pooledGPUs, pooled, err := sim.Fewest(s.Bound, staticGPUs, nil, func(gpus int) (*sim.Outcome, bool, error) {
		x, err := run(gpus, work.Dynamic, maxLateFraction)
		return x, err == nil && !x.Aborted && meetsSLO(x), err
	})
	if err == nil && pooled == nil { // No smaller pool passed, so report the static size even if it fails.
		pooled, err = run(pooledGPUs, work.Dynamic, 0)
	}
	if err != nil {
		return nil, err
	}

	s.GPUsPooled = pooledGPUs
	// During the static run, shadow mode predicts how many GPUs pooling would need. Compare that with the result.
	s.GPUsShadow = static.Shadow.GPUs
	s.ShadowError = ratio(float64(static.Shadow.GPUs-pooledGPUs), float64(pooledGPUs))
	s.setCommonFigures(static, pooled)
	s.WaitMeanRatio = ratio(pooled.RequestWaitMean, static.RequestWaitMean)
	s.setRequestFigures(static, pooled)
	return s, nil
}

// setRequestFigures fills in the latencies of a workload that serves requests.
func (s *ElasticScenario) setRequestFigures(static, pooled *sim.Outcome) {
	s.SlowdownP95 = new(pooled.RequestSlowdownP95)
	s.SlowdownStatic = new(static.RequestSlowdownP95)
	s.SlowdownPerTask = new(pooled.PerTaskRequestSlowdownP95)
	s.SlowdownRatio = ratio(pooled.RequestSlowdownP95, static.RequestSlowdownP95)
	s.WaitP99S = new(pooled.RequestWaitP99)
	s.StartedWithin10sStatic = new(static.StartedWithin10s)
	s.StartedWithin10s = new(pooled.StartedWithin10s)
	s.Requests = pooled.Requests
}

// setTaskFigures fills in the latencies of a batch workload.
func (s *ElasticScenario) setTaskFigures(static, pooled *sim.Outcome) {
	s.SlowdownP95 = new(pooled.SlowdownP95)
	s.SlowdownStatic = new(static.SlowdownP95)
	s.SlowdownRatio = ratio(pooled.SlowdownP95, static.SlowdownP95)
	s.WaitMeanRatio = ratio(pooled.WaitMean, static.WaitMean)
	s.WaitP99S = new(pooled.WaitP99)
}

// setCommonFigures fills in the figures that all scenarios have.
//
// The Idle figures count the time in which a whole GPU is idle. The Unused figures count unused capacity, including
// that of GPUs that are partly busy.
func (s *ElasticScenario) setCommonFigures(static, pooled *sim.Outcome) {
	s.Saving = new(1 - float64(s.GPUsPooled)/float64(s.GPUsStatic))
	s.IdleStatic = new(static.IdleOfAllocated)
	s.IdlePooled = new(pooled.IdleOfAllocated)
	s.UnusedStatic = new(static.UnusedOfAllocated)
	s.UnusedPooled = new(pooled.UnusedOfAllocated)
	if pooled.WaitingHours > 0 { // Otherwise the figures are undefined.
		s.IdleWhileQueued = new(pooled.IdleWhileQueued)
		s.UnusedWhileQueued = new(pooled.UnusedWhileQueued)
	}
	s.MovesPerTask = new(pooled.MovesPerTask)
	s.Static = &static.PolicyResult
	s.Pooled = &pooled.PolicyResult
}
