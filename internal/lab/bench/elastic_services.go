package bench

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// Of services and notebooks.
const (
	mostLate     = 0.10            // share of requests that may begin later than 10 s
	mostSlow     = 1.10            // slowdown of requests, and of tasks, at the 95th percentile
	serviceAfter = 6 * time.Second // a service idle for so long is parked though nobody waits, so that whoever wakes finds a GPU free
	marketLength = 24 * time.Hour
)

func (o *ElasticOptions) market(ctx context.Context) (*ElasticScenario, error) {
	dir := ""
	if o.has("serving") {
		dir = filepath.Join(o.Trace, "serving")
	}
	t, err := workload.Market(dir, workload.MarketOptions{Models: o.Models, Length: marketLength, Seed: o.Seed})
	if err != nil {
		return nil, err
	}
	// The market lists its models by popularity, and all begin at once: the popular ones
	// would share the first hosts.
	rng := rand.New(rand.NewPCG(o.Seed, 0x5a0f))
	rng.Shuffle(len(t.Tasks), func(i, j int) { t.Tasks[i], t.Tasks[j] = t.Tasks[j], t.Tasks[i] })
	s, err := services(ctx, t, len(t.Tasks), serviceAfter, func(o *sim.Outcome) bool { return o.Within10s >= 1-mostLate })
	if err != nil {
		return nil, err
	}
	alone, err := replayOn(ctx, len(t.Tasks), sim.Setup{Trace: t, Elastic: sim.ParkAfter(serviceAfter)}, work.Dynamic)
	if err != nil {
		return nil, err
	}
	s.Runs++
	s.SlowdownMoves = new(alone.RequestSlow)
	s.notes = append(s.notes, fmt.Sprintf("of the slowdown at p95, %.2f is there with a GPU for each service (a service is at %d requests at once, and they come in bursts), %.2f with a GPU each and parking, %.2f with %d GPUs: the first step is the price of moves, the second is queueing for GPUs",
		*s.SlowdownStatic, sim.InferenceAtOnce, alone.RequestSlow, *s.SlowdownP95, s.GPUsPooled))
	return s, nil
}

// services compares a GPU for each task with the fewest GPUs that are good enough, sought
// by bisection: requests wait less on more GPUs, if not at every step. Good enough includes
// that requests begin in time.
func services(ctx context.Context, t *workload.Trace, apart int, after time.Duration, good func(*sim.Outcome) bool) (*ElasticScenario, error) {
	s := &ElasticScenario{Synthetic: t.Synthetic, GPUsStatic: apart, Tasks: len(t.Tasks)}
	run := func(gpus int, mode work.PoolMode, giveUp float64) (*sim.Outcome, error) {
		s.Runs++
		return replayOn(ctx, gpus, sim.Setup{Trace: t, Elastic: sim.ParkAfter(after), GiveUp: giveUp}, mode)
	}
	static, err := run(apart, work.Static, 0)
	if err != nil {
		return nil, err
	}
	// As much as a task of its own GPU keeps it busy; requests at a time share it.
	busy := static.HoursHeld * (1 - static.Unused)
	s.Bound, s.BoundIs = max(1, int(math.Ceil(busy/static.Virtual.Hours()-1e-9))), "GPUs that are busy on average with a GPU for each task; fewer cannot do the same work with as many requests at once"
	fewest, pooled, err := sim.Fewest(s.Bound, apart, nil, func(gpus int) (*sim.Outcome, bool, error) {
		x, err := run(gpus, work.Dynamic, mostLate)
		return x, err == nil && !x.Stopped && good(x), err
	})
	if err == nil && pooled == nil { // no fewer than apart: that is the answer, good or bad
		pooled, err = run(fewest, work.Dynamic, 0)
	}
	if err != nil {
		return nil, err
	}
	s.GPUsPooled = fewest
	s.GPUsShadow, s.ShadowError = static.Shadow.GPUs, ratio(float64(static.Shadow.GPUs-fewest), float64(fewest))
	s.setCommon(static, pooled)
	s.WaitMeanRatio = ratio(pooled.RequestMean, static.RequestMean)
	s.setRequestFigures(static, pooled)
	return s, nil
}

// setRequestFigures fills in the latencies of a workload that serves requests.
func (s *ElasticScenario) setRequestFigures(static, pooled *sim.Outcome) {
	s.SlowdownP95, s.SlowdownStatic, s.SlowdownTasks = new(pooled.RequestSlow), new(static.RequestSlow), new(pooled.TaskSlow)
	s.SlowdownRatio, s.WaitP99S = ratio(pooled.RequestSlow, static.RequestSlow), new(pooled.RequestP99)
	s.WithinStatic, s.Within, s.Requests = new(static.Within10s), new(pooled.Within10s), pooled.Requests
}

// setTaskFigures fills in the latencies of a batch workload.
func (s *ElasticScenario) setTaskFigures(static, pooled *sim.Outcome) {
	s.SlowdownP95, s.SlowdownStatic = new(pooled.SlowdownP95), new(static.SlowdownP95)
	s.SlowdownRatio = ratio(pooled.SlowdownP95, static.SlowdownP95)
	s.WaitMeanRatio, s.WaitP99S = ratio(pooled.WaitMean, static.WaitMean), new(pooled.WaitP99)
}

// setCommon fills in the figures that all scenarios have.
func (s *ElasticScenario) setCommon(static, pooled *sim.Outcome) {
	s.Saving = new(1 - float64(s.GPUsPooled)/float64(s.GPUsStatic))
	s.IdleStatic, s.IdlePooled, s.UnusedStatic, s.UnusedPooled = new(static.Idle), new(pooled.Idle), new(static.Unused), new(pooled.Unused)
	if pooled.WaitingHours > 0 { // else nobody waited: it says nothing
		s.IdleWaiting, s.UnusedWaiting = new(pooled.IdleWaiting), new(pooled.UnusedWaiting)
	}
	s.MovesPerTask = new(pooled.MovesPerTask)
	s.Static, s.Pooled = &static.Column, &pooled.Column
}
