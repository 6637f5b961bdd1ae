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

// ElasticOptions say what Elastic replays.
type ElasticOptions struct {
	Trace  string   // a folder that holds serving, itp, philly, openb and utilisation; what it lacks is drawn or left out
	Only   []string // scenarios, by name; none = all
	Seed   uint64   // 0 = 1
	Models int      // of the market; 0 = 200
	Users  int      // of notebooks; 0 = 64

	// Progress is told how many scenarios are done, of how many. May be nil.
	Progress func(done, total int)
}

// ElasticScenarios lists the scenarios' names.
func ElasticScenarios() []string {
	return []string{"market", "notebooks", "silos-itp", "silos-philly", "training-itp+openb", "training-philly"}
}

// ElasticResult is what giving away idle GPUs saves, and what it costs. The same options
// give the same numbers, but for times.
type ElasticResult struct {
	Experiment string            `json:"experiment"` // "elastic"
	Trace      string            `json:"trace"`
	Seed       uint64            `json:"seed"`
	Scenarios  []ElasticScenario `json:"scenarios"`
	WallS      float64           `json:"wall_s"`
	Notes      []string          `json:"notes"`
}

// ElasticScenario is one workload, kept apart and pooled. A number that a scenario does
// not have is null.
type ElasticScenario struct {
	Name           string          `json:"name"`
	Synthetic      string          `json:"synthetic,omitempty"` // what of the trace was made up
	Skipped        string          `json:"skipped,omitempty"`   // why it did not run
	Tasks          int             `json:"tasks"`
	Requests       int             `json:"requests,omitempty"`
	GPUsStatic     int             `json:"gpus_static"`
	GPUsPooled     int             `json:"gpus_pooled"`
	GPUsShadow     int             `json:"gpus_shadow,omitempty"` // that the static run says a dynamic pool would need
	GPUsCommon     int             `json:"gpus_common,omitempty"` // of silos: with one pool for all
	Bound          int             `json:"bound"`                 // GPUs: see what
	BoundIs        string          `json:"bound_is"`
	Saving         *float64        `json:"saving"`       // 1 - pooled/static
	ShadowError    *float64        `json:"shadow_error"` // gpus_shadow/gpus_pooled - 1; of notebooks alone, where training is beside them
	OverCommon     *float64        `json:"over_common"`
	IdleStatic     *float64        `json:"idle_static"` // of the time of GPUs held, in which nothing computes; of notebooks: of all GPUs
	IdlePooled     *float64        `json:"idle_pooled"`
	UnusedStatic   *float64        `json:"unused_static"` // 1 - mean utilisation of the GPU time held
	UnusedPooled   *float64        `json:"unused_pooled"`
	IdleWaiting    *float64        `json:"idle_while_waiting"`   // pooled: of the time of all GPUs while someone waits
	UnusedWaiting  *float64        `json:"unused_while_waiting"` // likewise, 1 - mean utilisation
	WaitMeanRatio  *float64        `json:"wait_mean_ratio"`      // pooled/static, of requests, or of tasks where there are none
	WaitP99S       *float64        `json:"wait_p99_s"`           // pooled
	SlowdownP95    *float64        `json:"slowdown_p95"`         // pooled: over what a request, or a task, takes with everything at hand
	SlowdownStatic *float64        `json:"slowdown_p95_static"`  // the same apart
	SlowdownRatio  *float64        `json:"slowdown_p95_ratio"`   // of these two: what pooling does
	SlowdownMoves  *float64        `json:"slowdown_p95_moves"`   // pooled with a GPU for each task: what parking does alone, without queueing for GPUs
	SlowdownTasks  *float64        `json:"slowdown_tasks_p95"`   // pooled: of tasks with requests, all their requests together
	MovesPerTask   *float64        `json:"moves_per_task"`
	WithinStatic   *float64        `json:"started_within_10s_static"`
	Within         *float64        `json:"started_within_10s"`
	Beside         *ElasticBeside  `json:"beside,omitempty"`    // training on the same GPUs
	GPUsKept       int             `json:"gpus_kept,omitempty"` // of training: pooled, if no task can be restarted in another size
	Targets        []ElasticTarget `json:"targets"`
	Runs           int             `json:"runs"`
	WallS          float64         `json:"wall_s"`
	Static         *sim.Column     `json:"static,omitempty"`
	Pooled         *sim.Column     `json:"pooled,omitempty"`
	notes          []string
	computing      float64 // of training: the share of the GPU time held in which it computes
	several        float64 // and the share that tasks of several GPUs hold
}

// ElasticBeside is training that is lent what notebooks leave idle.
type ElasticBeside struct {
	GPUs        int     `json:"gpus_static"`       // that it has apart
	HoursApart  float64 `json:"work_hours_static"` // GPU hours of work done in the same time, without loading
	Hours       float64 `json:"work_hours"`        // pooled
	Preemptions int     `json:"preemptions"`       // pooled: how often it was told to leave
}

// hostModel and hostMiB are of the simulated hosts: eight H100s and 2 TiB, as the nodes
// have of the published system that parks models in main memory.
const (
	elasticModel = "H100-80GB"
	elasticEach  = 8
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
			return nil, unusable("scenario %q is not known: expected %v", name, ElasticScenarios())
		}
	}
	scenarios, err := scenario.Run(ctx, len(names), o.Progress, func(ctx context.Context, i int) (ElasticScenario, error) {
		started := time.Now()
		s, err := o.run(ctx, names[i])
		if err != nil {
			return ElasticScenario{}, fmt.Errorf("scenario %s: %w", names[i], err)
		}
		s.Name, s.WallS = names[i], time.Since(started).Seconds()
		if s.Skipped == "" {
			s.checkTargets()
		}
		return *s, nil
	})
	if err != nil {
		return nil, err
	}
	r := &ElasticResult{Experiment: "elastic", Trace: o.Trace, Seed: o.Seed, Scenarios: scenarios}
	r.Notes, r.WallS = elasticNotes(r), time.Since(began).Seconds()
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

// has reports whether the folder of traces holds a folder.
func (o *ElasticOptions) has(name string) bool { return o.Trace != "" && hasTrace(o.Trace, name) }

// elasticHosts is so many GPUs in full hosts, and a smaller last one for the rest. Each
// has all the main memory of a host.
func elasticHosts(gpus int) ([]gpu.HostInfo, error) {
	var shapes []string
	if n := gpus / elasticEach; n > 0 {
		shapes = append(shapes, fmt.Sprintf("%dx%dx%s", n, elasticEach, elasticModel))
	}
	if rest := gpus % elasticEach; rest > 0 {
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

// busiestWindow reads a trace and returns the part that starts with its busiest week, shifted to
// time 0, and where that part starts in the trace.
func (o *ElasticOptions) busiestWindow(name string, length time.Duration) (*workload.Trace, time.Duration, error) {
	t, err := workload.Read(filepath.Join(o.Trace, name), workload.Options{Seed: o.Seed})
	if err != nil {
		return nil, 0, err
	}
	from := busiest(t)
	t = t.Until(from + length)
	t.Tasks = slices.DeleteFunc(t.Tasks, func(x workload.Task) bool { return x.Submit < from })
	for i := range t.Tasks {
		t.Tasks[i].Submit -= from
	}
	return t, from, nil
}

// busiest is when the week begins, counted from the trace's start, in which most tasks are
// submitted. The rule looks at the load alone, so that no outcome picks the window.
func busiest(t *workload.Trace) time.Duration {
	const week = 7 * 24 * time.Hour
	counts := map[int]int{}
	best := 0
	for i := range t.Tasks { // by Submit, so of equal weeks the first stays
		w := int(t.Tasks[i].Submit / week)
		if counts[w]++; counts[w] > counts[best] {
			best = w
		}
	}
	return time.Duration(best) * week
}
