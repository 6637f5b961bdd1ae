package bench

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/lab/scenario"
	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// ModelsOptions say what Models measures.
type ModelsOptions struct {
	Trace  string // a folder with genai2026 and servegen, or a file of requests; "" = by formulas
	Models int    // of the pools; 0 = 100
	Seed   uint64 // 0 = 1
	Seeds  int    // of the one-server scenarios, from Seed on; 0 = 5
	Only   string // run only the scenarios whose key begins with this

	NoOneServer bool // leave out the scenarios whose number of models is fixed

	// Progress is told how many scenarios are done, of how many. May be nil.
	Progress func(done, total int)
}

// ModelsResult is how many GPUs language models need that are asked now and then.
type ModelsResult struct {
	Experiment string           `json:"experiment"` // "models"
	Trace      string           `json:"trace"`
	Seed       uint64           `json:"seed"`
	Scenarios  []ModelsScenario `json:"scenarios"`
	WallS      float64          `json:"wall_s"`
	Notes      []string         `json:"notes"`
	Warning    string           `json:"warning,omitempty"` // what stands in for the trace's models
}

// ModelsScenario is what gpupool does, and what others do with the same requests and costs.
type ModelsScenario struct {
	ModelsRun
	Baselines  map[string]ModelsRun `json:"baselines"`
	TargetGPUs int                  `json:"target_gpus,omitempty"`

	TTFTLimitS     float64 `json:"ttft_limit_s,omitempty"` // of the one-server scenarios
	TargetGoodGPUs int     `json:"target_good_gpus,omitempty"`
	TargetGood     float64 `json:"target_good,omitempty"` // of the team scenarios
}

// ModelsRun is one policy.
type ModelsRun struct {
	Name       string  `json:"name"`
	Models     int     `json:"models"`
	GPUsStatic int     `json:"gpus_static"` // with each replica on GPUs of its own
	GPUs       int     `json:"gpus"`
	Saving     float64 `json:"saving"`
	Attainment float64 `json:"attainment"` // share of the time in which tokens come as promised
	First      float64 `json:"ttft_p99_s"`
	Gap        float64 `json:"gap_p99_s"` // between two tokens as they come
	Switches   int     `json:"switches"`

	First50 float64      `json:"ttft_p50_s"`
	First95 float64      `json:"ttft_p95_s,omitempty"` // of live runs
	Seeds   []ModelsSeed `json:"seeds,omitempty"`      // each seed's own result
	Failed  int          `json:"failed"`               // requests without a whole answer

	// In the one-server scenarios: the fewest GPUs for 95 % good requests after the warm-up, with no request
	// failed at any time, and what clients saw with that many.
	GoodGPUs int          `json:"good_gpus,omitempty"`
	Clients  *slo.Summary `json:"clients,omitempty"`
	Reread   float64      `json:"reread,omitempty"` // share of conversations' history that was computed again

	*ModelsGood // in the team scenarios
}

// The baselines' names.
const (
	aegaeon  = "published"
	between  = "between_requests"
	apart    = "gpu_for_each"
	kept     = "gpus_kept" // for the endpoint alone, day and night
	alone    = "one_awake" // gpupool itself, with one model awake on a GPU whatever the room
	noPolicy = "bound"
)

// Of all scenarios: the published objectives, and the published goal.
const (
	modelsGoal   = 0.90
	modelsRate   = serving.Rate
	modelsHour   = time.Hour
	modelsMarket = 6 * time.Hour
)

var modelsObjectives = serving.Objectives{First: 10 * time.Second, Next: 100 * time.Millisecond}

// Models measures how well language models answer on few GPUs.
func Models(ctx context.Context, o ModelsOptions) (*ModelsResult, error) {
	began := time.Now()
	o.Seed, o.Models = cmp.Or(o.Seed, 1), cmp.Or(o.Models, 100)
	o.Seeds = cmp.Or(o.Seeds, 5)
	var keys []string
	var runs []modelsRunner
	for _, r := range o.runners() {
		if keys = append(keys, r.key); strings.HasPrefix(r.key, o.Only) {
			runs = append(runs, r)
		}
	}
	if len(runs) == 0 {
		return nil, unusable("no scenario begins with %q: expected one of %s", o.Only, strings.Join(keys, ", "))
	}
	market, err := o.market(1, time.Minute, o.Seed)
	if err != nil {
		return nil, err
	}
	parts, err := scenario.Run(ctx, len(runs), o.Progress, func(_ context.Context, i int) (part ModelsResult, err error) {
		part.Scenarios, part.Notes, err = runs[i].run()
		return part, err
	})
	if err != nil {
		return nil, err
	}
	r := &ModelsResult{Experiment: "models", Trace: o.Trace, Seed: o.Seed, Notes: modelsNotes(), WallS: time.Since(began).Seconds()}
	if o.Trace != "" {
		r.Warning = "These are not your models: random ones of 7-14B stand in for the trace's, and only the market scenarios use it. " +
			"For your own, run gpupool lab plan LOG --config CONFIG. The trace: " + market.How + "."
	}
	for _, part := range parts {
		r.Scenarios = append(r.Scenarios, part.Scenarios...)
		r.Notes = slices.Compact(append(r.Notes, part.Notes...))
	}
	return r, nil
}

// modelsRunner measures the scenarios that --only selects by one key.
type modelsRunner struct {
	key string
	run func() (scenarios []ModelsScenario, notes []string, err error)
}

func (o *ModelsOptions) runners() []modelsRunner {
	var all []modelsRunner
	if !o.NoOneServer {
		all = o.oneServerRunners()
		for _, d := range serving.Teams() {
			all = append(all, modelsRunner{d.Name, func() ([]ModelsScenario, []string, error) { return o.team(d) }})
		}
	}
	add := func(key string, run func() ModelsScenario) {
		all = append(all, modelsRunner{key, func() ([]ModelsScenario, []string, error) { return []ModelsScenario{run()}, nil, nil }})
	}
	for _, k := range []int{6, 7, 8} {
		add(fmt.Sprint("active-", k), func() ModelsScenario { return o.active(k) })
	}
	for _, ms := range []int{500, 1758, 3000, 6000, 30_000} {
		add(fmt.Sprint("switch-", ms), func() ModelsScenario { return o.cold(time.Duration(ms) * time.Millisecond) })
	}
	add("no-pause", o.beside)
	return append(all, modelsRunner{"market", o.quantiles}, modelsRunner{"night", o.overnight})
}

// market is what the trace says that models are asked.
func (o *ModelsOptions) market(models int, length time.Duration, seed uint64) (*workload.Asked, error) {
	info, err := os.Stat(o.Trace)
	if o.Trace != "" && err != nil {
		return nil, unusable("the trace cannot be read: %s; expected a directory with genai2026 and servegen, or a CSV file of requests", err)
	}
	if o.Trace != "" && !info.IsDir() {
		return workload.ReadAsked(o.Trace, seed)
	}
	dir := o.Trace
	if _, err := os.Stat(filepath.Join(dir, "serving")); dir != "" && err == nil {
		dir = filepath.Join(dir, "serving")
	}
	return workload.DrawAsked(dir, workload.AskedOptions{Models: models, Rate: modelsRate, Length: length, Seed: seed})
}

// modelsCosts are those of the scenarios other than one-server: hosts of 2 TiB, and engines that are
// started before the first request.
func modelsCosts(move time.Duration) serving.Costs {
	return serving.Costs{Switch: move, HostMiB: hostMiB, Warm: true}
}

func modelsRun(name string, t *serving.Traffic, gpus int, s serving.Score) ModelsRun {
	n := t.DedicatedGPUs()
	return ModelsRun{Name: name, Models: len(t.Models), GPUsStatic: n, GPUs: gpus, Saving: 1 - float64(gpus)/float64(n),
		Attainment: s.Attainment, First50: s.Median, First: s.First, Gap: s.Gap, Switches: s.Switches, Failed: s.Failed}
}

// active is how well so many models answer on one GPU that are all asked all the time. It is the mean of
// several draws of models.
func (o *ModelsOptions) active(k int) ModelsScenario {
	const draws = 40
	name := fmt.Sprintf("%d active models on a GPU", k)
	var sum [4]ModelsRun
	for i := range uint64(draws) {
		t, c := serving.Steady(o.Seed*draws+i, k, 2*modelsHour), modelsCosts(cost.PlannedSwitch)
		for n, s := range []serving.Score{
			serving.Gpupool(t, 1, c, modelsObjectives),
			serving.Writer(t, c, modelsObjectives),
			serving.Apart(t, modelsObjectives),
			serving.Limit(t, modelsObjectives),
		} {
			gpus := 1
			if n == 2 {
				gpus = k
			}
			r := modelsRun(name, t, gpus, s)
			r.Attainment = min(r.Attainment/draws+sum[n].Attainment, 1)
			r.First, r.Gap = r.First/draws+sum[n].First, r.Gap/draws+sum[n].Gap
			r.Switches += sum[n].Switches
			sum[n] = r
		}
	}
	return ModelsScenario{ModelsRun: sum[0], Baselines: map[string]ModelsRun{aegaeon: sum[1], apart: sum[2], noPolicy: sum[3]}}
}

// aimAt returns the objectives of a run that stops once it can no longer reach an attainment.
func aimAt(attainment float64) serving.Objectives {
	return serving.Objectives{First: modelsObjectives.First, Next: modelsObjectives.Next, Goal: attainment}
}

func attains(s serving.Score) bool { return s.Attainment >= modelsGoal }

// cold is how few GPUs do for many models that are asked now and then.
func (o *ModelsOptions) cold(move time.Duration) ModelsScenario {
	t := serving.Poisson(o.Seed, o.Models, modelsRate, modelsHour)
	name := fmt.Sprintf("%d models asked now and then, switch %.3g s", o.Models, move.Seconds())
	return comparePolicies(t, modelsCosts(move), aimAt(modelsGoal))(name, attains)
}

// beside is how few GPUs do for engines that cannot stop in the middle of an answer, and take no more GPU memory than they
// need: the next model wakes while the last answers of others still come.
func (o *ModelsOptions) beside() ModelsScenario {
	t := serving.Poisson(o.Seed, o.Models, modelsRate, modelsHour)
	name := fmt.Sprintf("%d models that cannot pause, with GPU memory for two or three", o.Models)
	seek := func(p serving.Policy, wholeGPU bool) ModelsRun {
		c := modelsCosts(cost.PlannedSwitch)
		c.NoPause, c.WholeGPU = true, wholeGPU
		gpus, s := serving.SearchOf(p, t, c, aimAt(modelsGoal))(o.Models/6, 1, attains)
		return modelsRun(name, t, gpus, s)
	}
	return ModelsScenario{ModelsRun: seek(serving.Gpupool, false), Baselines: map[string]ModelsRun{alone: seek(serving.Gpupool, true), between: seek(serving.Between, true)}}
}

// quantiles is how few GPUs do for models of real popularity with real bursts, for more and more of the time.
func (o *ModelsOptions) quantiles() ([]ModelsScenario, []string, error) {
	x, err := o.market(o.Models, modelsMarket, o.Seed)
	if err != nil {
		return nil, nil, err
	}
	compare := comparePolicies(serving.Asked(x, o.Seed), modelsCosts(cost.PlannedSwitch), aimAt(modelsGoal/2)) // else no quantile is good
	var out []ModelsScenario
	for _, q := range []int{50, 95, 99} {
		name := fmt.Sprintf("%d models of a market, well served in %d %% of the time", x.Models, q)
		out = append(out, compare(name, func(s serving.Score) bool {
			return s.Overcommits == 0 && s.Windows[len(s.Windows)*(100-q)/100] >= modelsGoal
		}))
	}
	return out, []string{"the market: " + x.How}, nil
}

// overnight is an endpoint that leaves GPUs to training at night. The baseline keeps all of them.
func (o *ModelsOptions) overnight() ([]ModelsScenario, []string, error) {
	t := serving.Evening(o.Seed, 60, modelsRate)
	n, err := serving.Overnight(t, modelsCosts(cost.PlannedSwitch), modelsObjectives)
	if err != nil {
		return nil, nil, err
	}
	name := "60 models, a night and a morning beside training"
	return []ModelsScenario{{ModelsRun: modelsRun(name, t, int(math.Round(n.Mean)), n.Score), Baselines: map[string]ModelsRun{
			kept:  modelsRun(name, t, n.GPUs, serving.Gpupool(t, n.GPUs, modelsCosts(cost.PlannedSwitch), modelsObjectives)),
			apart: modelsRun(name, t, len(t.Models), serving.Apart(t, modelsObjectives)),
		}}}, []string{fmt.Sprintf("the night: the endpoint held %d to %d of %d GPUs, and the mean is shown; training ran on the others for %.0f GPU hours and was preempted %d times; %d requests failed",
			n.Least, n.Most, n.GPUs, n.TrainingHours, n.Preempted, n.Failed)}, nil
}

// comparePolicies returns a function that seeks the fewest GPUs for gpupool and for each baseline. Its calls share their runs.
func comparePolicies(t *serving.Traffic, c serving.Costs, aim serving.Objectives) func(name string, enough func(serving.Score) bool) ModelsScenario {
	least := serving.Least(t, modelsObjectives)
	atEnds, published := serving.SearchOf(serving.Between, t, c, aim), serving.SearchOf(serving.Published, t, c, aim)
	lru, ours := serving.SearchOf(serving.LRU, t, c, aim), serving.SearchOf(serving.Gpupool, t, c, aim)
	return func(name string, enough func(serving.Score) bool) ModelsScenario {
		seek := func(search serving.Search, guess int) ModelsRun {
			gpus, s := search(guess, least, enough)
			return modelsRun(name, t, gpus, s)
		}
		first := seek(atEnds, least+len(t.Models)/10)
		return ModelsScenario{ModelsRun: seek(ours, first.GPUs), Baselines: map[string]ModelsRun{
			between:     first,
			aegaeon:     seek(published, first.GPUs*3/2),
			lruSwapping: seek(lru, first.GPUs),
			apart:       modelsRun(name, t, len(t.Models), serving.Apart(t, modelsObjectives)),
			noPolicy:    modelsRun(name, t, least, serving.Score{Attainment: 1}),
		}}
	}
}
