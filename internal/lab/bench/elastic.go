package bench

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/scenario"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// ElasticOptions configures Elastic.
type ElasticOptions struct {
	Trace  string   // directory with serving, itp, philly, openb and utilisation; missing traces are generated or skipped
	Only   []string // scenarios, by name; none = all
	Seed   uint64   // default 1
	Models int      // models served in the "market" (model marketplace) scenario; default 200
	Users  int      // in the notebooks scenario; default 64

	// Progress, if not nil, receives the numbers of finished and total scenarios.
	Progress func(done, total int)
}

// ElasticScenarios lists the scenarios' names. "market" serves many models, "notebooks" has interactive users, "silos"
// compares per-tenant clusters with pooling, and "training" replays training jobs. A suffix names the public trace.
func ElasticScenarios() []string {
	return []string{"market", "notebooks", "silos-itp", "silos-philly", "training-itp+openb", "training-philly"}
}

// ElasticResult holds the savings and costs of reclaiming idle GPUs. It is deterministic except for wall times.
type ElasticResult struct {
	Experiment string            `json:"experiment"` // "elastic"
	Trace      string            `json:"trace"`
	Seed       uint64            `json:"seed"`
	Scenarios  []ElasticScenario `json:"scenarios"`
	WallS      float64           `json:"wall_s"`
	Notes      []string          `json:"notes"`
}

// ElasticScenario compares static and pooled allocation for one workload. Figures that do not apply are nil. See
// sim.Usage for the definitions of idle and unused.
//
// In the static run, workloads keep dedicated GPUs. In the pooled run, they share GPUs, and idle tasks may be parked
// (suspended, with their GPUs lent out). The Shadow fields concern shadow mode, which predicts the pooled result while
// allocation stays static. Slowdown is the time from arrival to completion divided by the uncontended time.
// A comment that starts with the name of a scenario, such as "silos:", applies only to that scenario.
type ElasticScenario struct {
	Name                   string            `json:"name"`
	Synthetic              string            `json:"synthetic,omitempty"` // describes the generated parts of the trace
	Skipped                string            `json:"skipped,omitempty"`   // why it did not run
	Tasks                  int               `json:"tasks"`
	Requests               int               `json:"requests,omitempty"`
	GPUsStatic             int               `json:"gpus_static"`
	GPUsPooled             int               `json:"gpus_pooled"`
	GPUsShadow             int               `json:"gpus_shadow,omitempty"` // the static run's estimate of GPUsPooled
	GPUsSinglePool         int               `json:"gpus_common,omitempty"` // silos: with a single shared pool
	Bound                  int               `json:"bound"`                 // in GPUs; BoundDescription explains it
	BoundDescription       string            `json:"bound_is"`
	Saving                 *float64          `json:"saving"`       // 1 - pooled/static
	ShadowError            *float64          `json:"shadow_error"` // gpus_shadow/gpus_pooled - 1; notebooks: without the training
	RatioToSinglePool      *float64          `json:"over_common"`  // silos: GPUsPooled/GPUsSinglePool
	IdleStatic             *float64          `json:"idle_static"`  // fraction of allocated GPUs; notebooks: of all GPUs
	IdlePooled             *float64          `json:"idle_pooled"`
	UnusedStatic           *float64          `json:"unused_static"` // 1 - mean utilisation of the GPU time held
	UnusedPooled           *float64          `json:"unused_pooled"`
	IdleWhileQueued        *float64          `json:"idle_while_waiting"`   // in the pooled run
	UnusedWhileQueued      *float64          `json:"unused_while_waiting"` // in the pooled run
	WaitMeanRatio          *float64          `json:"wait_mean_ratio"`      // pooled/static, of requests, or of tasks where there are none
	WaitP99S               *float64          `json:"wait_p99_s"`           // pooled
	SlowdownP95            *float64          `json:"slowdown_p95"`         // pooled; of requests, or else of tasks
	SlowdownStatic         *float64          `json:"slowdown_p95_static"`
	SlowdownRatio          *float64          `json:"slowdown_p95_ratio"` // pooled/static
	SlowdownParkingOnly    *float64          `json:"slowdown_p95_moves"` // with one GPU per task, which isolates the cost of parking
	SlowdownPerTask        *float64          `json:"slowdown_tasks_p95"` // pooled; requests summed per task
	MovesPerTask           *float64          `json:"moves_per_task"`     // parks, wakes, resizes and migrations
	StartedWithin10sStatic *float64          `json:"started_within_10s_static"`
	StartedWithin10s       *float64          `json:"started_within_10s"`
	Training               *ElasticTraining  `json:"beside,omitempty"`    // training on the same GPUs
	GPUsNoResize           int               `json:"gpus_kept,omitempty"` // training: pooled without resizing
	Targets                []ElasticTarget   `json:"targets"`
	Runs                   int               `json:"runs"`
	WallS                  float64           `json:"wall_s"`
	Static                 *sim.PolicyResult `json:"static,omitempty"`
	Pooled                 *sim.PolicyResult `json:"pooled,omitempty"`
	notes                  []string
	busyFraction           float64 // training: the fraction of allocated GPU time that is not idle
	multiGPUFraction       float64 // training: the fraction held by multi-GPU tasks
}

// ElasticTraining describes the training jobs that borrow idle notebooks' GPUs.
type ElasticTraining struct {
	GPUs        int     `json:"gpus_static"`       // dedicated to training in the static run
	HoursStatic float64 `json:"work_hours_static"` // GPU hours of work done in the same time, without loading
	Hours       float64 `json:"work_hours"`        // pooled
	Preemptions int     `json:"preemptions"`       // pooled
}

// The simulated hosts have eight H100s and 2 TiB of host memory, to match the nodes of a published serving system that
// offloads idle models to host memory.
const (
	elasticModel = "H100-80GB"
	gpusPerHost  = 8
	hostMiB      = 2 << 20
)

// Elastic replays workloads whose GPUs are idle much of the time.
func Elastic(ctx context.Context, o ElasticOptions) (*ElasticResult, error) {
	began := time.Now()
	o.Seed = cmp.Or(o.Seed, 1)
	names := o.Only
	if len(names) == 0 {
		names = ElasticScenarios()
	}
	for _, name := range names {
		if !slices.Contains(ElasticScenarios(), name) {
			return nil, optionErrorf("scenario %q is not known: expected %v", name, ElasticScenarios())
		}
	}
	scenarios, err := scenario.Run(ctx, len(names), o.Progress, func(ctx context.Context, i int) (ElasticScenario, error) {
		started := time.Now()
		s, err := o.run(ctx, names[i])
		if err != nil {
			return ElasticScenario{}, fmt.Errorf("scenario %s: %w", names[i], err)
		}
		s.Name = names[i]
		s.WallS = time.Since(started).Seconds()
		if s.Skipped == "" {
			s.checkTargets()
		}
		return *s, nil
	})
	if err != nil {
		return nil, err
	}
	r := &ElasticResult{Experiment: "elastic", Trace: o.Trace, Seed: o.Seed, Scenarios: scenarios}
	r.Notes = elasticNotes(r)
	r.WallS = time.Since(began).Seconds()
	return r, nil
}

// run runs one of ElasticScenarios.
func (o *ElasticOptions) run(ctx context.Context, name string) (*ElasticScenario, error) {
	switch name {
	case "market":
		return o.market(ctx)
	case "notebooks":
		return o.notebooks(ctx)
	case "training-itp+openb":
		return o.training(ctx, "itp+openb", "pai")
	case "training-philly":
		return o.training(ctx, "philly", "philly")
	}
	return o.silos(ctx, strings.TrimPrefix(name, "silos-"))
}

// hasTrace reports whether the trace directory has a subdirectory of that name.
func (o *ElasticOptions) hasTrace(name string) bool { return o.Trace != "" && hasTrace(o.Trace, name) }

// elasticHosts spreads GPUs over full hosts and one partial host, each with hostMiB of memory.
func elasticHosts(gpus int) ([]gpu.HostInfo, error) {
	var shapes []string
	if n := gpus / gpusPerHost; n > 0 {
		shapes = append(shapes, fmt.Sprintf("%dx%dx%s", n, gpusPerHost, elasticModel))
	}
	if rest := gpus % gpusPerHost; rest > 0 {
		shapes = append(shapes, fmt.Sprintf("%dx%s", rest, elasticModel))
	}
	hosts, err := sim.ParseHosts(strings.Join(shapes, ","))
	for i := range hosts {
		hosts[i].MemMiB = hostMiB
	}
	return hosts, err
}

// replayOn runs a simulation on elasticHosts(gpus).
func replayOn(ctx context.Context, gpus int, s sim.Setup, mode work.PoolMode) (*sim.Outcome, error) {
	var err error
	if s.Hosts, err = elasticHosts(gpus); err != nil {
		return nil, err
	}
	return sim.Run(ctx, s, mode)
}

// busiestWindow reads a trace and returns a window of the given length that starts with its busiest week. The window's
// times are shifted to start at 0, and the second result is its offset in the trace.
func (o *ElasticOptions) busiestWindow(name string, length time.Duration) (*workload.Trace, time.Duration, error) {
	t, err := workload.Read(filepath.Join(o.Trace, name), workload.Options{Seed: o.Seed})
	if err != nil {
		return nil, 0, err
	}
	from := busiestWeek(t)
	t = t.Until(from + length)
	t.Tasks = slices.DeleteFunc(t.Tasks, func(x workload.Task) bool { return x.Submit < from })
	for i := range t.Tasks {
		t.Tasks[i].Submit -= from
	}
	return t, from, nil
}

// busiestWeek returns the start of the week with the most submissions. The choice depends only on the load, so
// that results cannot influence it.
func busiestWeek(t *workload.Trace) time.Duration {
	const week = 7 * 24 * time.Hour
	counts := map[int]int{}
	best := 0
	for i := range t.Tasks { // Tasks are in submission order, so the earliest week wins a tie.
		w := int(t.Tasks[i].Submit / week)
		counts[w]++
		if counts[w] > counts[best] {
			best = w
		}
	}
	return time.Duration(best) * week
}

func (s *ElasticScenario) notef(format string, args ...any) {
	s.notes = append(s.notes, fmt.Sprintf(format, args...))
}
