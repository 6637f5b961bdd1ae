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

// This benchmark simulates many LLMs that share GPUs, under gpupool's policy and under baselines. A switch is a model swap,
// and attainment is the share of the time in which tokens meet the SLO. There are three groups of scenarios:
//   - One-server scenarios (models_oneserver.go) find the fewest GPUs for a fixed set of models.
//   - Team scenarios (models_team.go) measure the share of requests that meet their SLOs on fixed hardware.
//   - The scenarios in this file vary the traffic and the switch time; see runners.

// ModelsOptions configures Models.
type ModelsOptions struct {
	Trace  string // a directory with the traces genai2026 and servegen, or a request log; "" = generated
	Models int    // in scenarios without a fixed number; default 100
	Seed   uint64 // default 1
	Seeds  int    // number of seeds, starting at Seed; default 5
	Only   string // run only the scenarios whose key begins with this

	SkipFixedSizeScenarios bool // skip the one-server and team scenarios, whose number of models is fixed

	// Progress, if not nil, receives the numbers of finished and total scenarios.
	Progress func(done, total int)
}

// ModelsResult holds the GPUs that each policy needs to serve many sparsely used LLMs.
type ModelsResult struct {
	Experiment string           `json:"experiment"` // "models"
	Trace      string           `json:"trace"`
	Seed       uint64           `json:"seed"`
	Scenarios  []ModelsScenario `json:"scenarios"`
	WallS      float64          `json:"wall_s"`
	Notes      []string         `json:"notes"`
	Warning    string           `json:"warning,omitempty"` // set if generated models replace the trace's
}

// ModelsScenario holds the results of gpupool and the baselines on the same requests and costs.
type ModelsScenario struct {
	ModelsRun
	Baselines  map[string]ModelsRun `json:"baselines"`
	TargetGPUs int                  `json:"target_gpus,omitempty"`

	TTFTLimitS           float64 `json:"ttft_limit_s,omitempty"`     // of the one-server scenarios
	TargetGPUsForGoodput int     `json:"target_good_gpus,omitempty"` // target for ModelsRun.GPUsForGoodput
	TargetGoodput        float64 `json:"target_good,omitempty"`      // target share of good requests in the team scenarios (models_team.go)

	*ModelsJobs // in the lab scenarios

	SelectorRules map[string]serving.SelectorScore `json:"selector_rules,omitempty"` // the only results of the selector scenarios
}

// ModelsRun is one policy's result.
type ModelsRun struct {
	Name       string  `json:"name"`
	Models     int     `json:"models"`
	GPUsStatic int     `json:"gpus_static"` // with each replica that the load needs on GPUs of its own
	GPUs       int     `json:"gpus"`
	Saving     float64 `json:"saving"`
	Attainment float64 `json:"attainment"` // share of the time in which tokens meet the SLO
	TTFTP99    float64 `json:"ttft_p99_s"`
	ITLP99     float64 `json:"gap_p99_s"` // inter-token latency
	Switches   int     `json:"switches"`  // model swaps

	TTFTP50 float64      `json:"ttft_p50_s"`
	TTFTP95 float64      `json:"ttft_p95_s,omitempty"` // of live runs
	Seeds   []ModelsSeed `json:"seeds,omitempty"`      // each seed's own result
	Failed  int          `json:"failed"`               // requests without a complete response

	// In the one-server scenarios, GPUsForGoodput is the fewest GPUs on which 95 % of requests after the warm-up are
	// good (answered in full within the latency SLOs) and no request ever fails. ClientLatency is measured at that
	// size.
	GPUsForGoodput    int          `json:"good_gpus,omitempty"`
	ClientLatency     *slo.Summary `json:"clients,omitempty"`
	RecomputedHistory float64      `json:"reread,omitempty"` // fraction of conversation history that was prefilled again

	ModelsMeasures // where there is a GPUsForGoodput, at that size
	*ModelsGoodput // in the team scenarios
}

// ModelsMeasures show what a mean over warm requests hides.
type ModelsMeasures struct {
	GoodFromStart float64 `json:"good_from_start,omitempty"` // share of good requests, including the warm-up
	WorstKindGood float64 `json:"worst_kind_good"`           // the lowest among the models of one size and a similar load
	MeanNodesHeld float64 `json:"mean_nodes_held,omitempty"` // after the warm-up, like the starts
	StartsPerHour float64 `json:"starts_per_hour"`           // of engines
}

func measuresOf(s serving.Score) ModelsMeasures {
	return ModelsMeasures{s.GoodFromStart, s.WorstKindGood, s.MeanHosts, s.StartsPerHour}
}

// Keys of ModelsScenario.Baselines.
const (
	keyAegaeon         = "published"        // the policy of Aegaeon (SOSP '25)
	keyBetweenRequests = "between_requests" // switches models only between requests
	keyDedicated       = "gpu_for_each"
	keyNoLending       = "gpus_kept" // serving keeps its GPUs overnight
	keyOneAwake        = "one_awake" // gpupool limited to one awake model per GPU
	keyBound           = "bound"     // the theoretical limit for any policy
)

// Parameters that the scenarios share. The attainment goal and modelsObjectives are those of the Aegaeon paper.
const (
	attainmentGoal     = 0.90
	modelsRate         = serving.DefaultRatePerModel // requests per second for each model
	modelsHour         = time.Hour
	modelsMarketLength = 6 * time.Hour
)

var modelsObjectives = serving.Objectives{TTFT: 10 * time.Second, ITL: 100 * time.Millisecond}

// Models measures how many GPUs each policy needs to serve many LLMs within their SLOs.
func Models(ctx context.Context, o ModelsOptions) (*ModelsResult, error) {
	began := time.Now()
	o.Seed = cmp.Or(o.Seed, 1)
	o.Models = cmp.Or(o.Models, 100)
	o.Seeds = cmp.Or(o.Seeds, 5)
	var keys []string
	var runs []modelsRunner
	for _, r := range o.runners() {
		keys = append(keys, r.key)
		if strings.HasPrefix(r.key, o.Only) {
			runs = append(runs, r)
		}
	}
	if len(runs) == 0 {
		return nil, optionErrorf("no scenario begins with %q: expected one of %s", o.Only, strings.Join(keys, ", "))
	}

	// Load a minimal log first, to reject an unreadable trace early and to get its description for the warning.
	market, err := o.marketplaceLog(1, time.Minute, o.Seed)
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
			"For your own, run gpupool lab plan LOG --config CONFIG. The trace: " + market.Provenance + "."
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

// runners lists the scenarios. The key "active-K" runs K busy models on one GPU, and "switch-MS" runs sparse traffic
// with a model swap that takes MS milliseconds.
func (o *ModelsOptions) runners() (all []modelsRunner) {
	if !o.SkipFixedSizeScenarios {
		all = append(o.oneServerRunners(), o.labRunner(4), o.labRunner(8))
		for _, d := range serving.Scenarios() {
			all = append(all, modelsRunner{d.Name, func() ([]ModelsScenario, []string, error) { return o.runTeam(d) }})
		}
		for _, s := range serving.SelectorScenarios() {
			all = append(all, o.selectorRunner(s))
		}
	}
	add := func(key string, run func() ModelsScenario) {
		all = append(all, modelsRunner{key, func() ([]ModelsScenario, []string, error) { return []ModelsScenario{run()}, nil, nil }})
	}
	for _, k := range []int{6, 7, 8} {
		add(fmt.Sprint("active-", k), func() ModelsScenario { return o.alwaysActive(k) })
	}
	for _, ms := range []int{500, 1758, 3000, 6000, 30_000} {
		add(fmt.Sprint("switch-", ms), func() ModelsScenario { return o.sparseTraffic(time.Duration(ms) * time.Millisecond) })
	}
	add("no-pause", o.noPause)
	return append(all, modelsRunner{"market", o.marketQuantiles}, modelsRunner{"night", o.overnight})
}

// marketplaceLog returns the request stream of a model marketplace, read from o.Trace or generated.
func (o *ModelsOptions) marketplaceLog(models int, length time.Duration, seed uint64) (*workload.RequestLog, error) {
	info, err := os.Stat(o.Trace)
	if o.Trace != "" && err != nil {
		return nil, optionErrorf("the trace cannot be read: %s; expected a directory with genai2026 and servegen, or a CSV file of requests", err)
	}
	if o.Trace != "" && !info.IsDir() {
		return workload.ReadRequestLog(o.Trace, seed)
	}
	dir := o.Trace
	if _, err := os.Stat(filepath.Join(dir, "serving")); dir != "" && err == nil {
		dir = filepath.Join(dir, "serving")
	}
	return workload.GenerateRequestLog(dir, workload.RequestLogOptions{Models: models, Rate: modelsRate, Length: length, Seed: seed})
}

// modelsClusterConfig returns the costs outside the one-server scenarios: hosts have 2 TiB, and engines start warm.
func modelsClusterConfig(switchTime time.Duration) serving.ClusterConfig {
	return serving.ClusterConfig{Switch: switchTime, HostMiB: hostMiB, Warm: true}
}

// modelsRun describes a run. Where models may have several replicas, t must be serving.Baselines.SizedTraffic.
func modelsRun(name string, t *serving.Traffic, gpus int, s serving.Score) ModelsRun {
	n := t.ReplicaGPUs()
	return ModelsRun{
		Name:       name,
		Models:     len(t.Models),
		GPUsStatic: n,
		GPUs:       gpus,
		Saving:     1 - float64(gpus)/float64(n),
		Attainment: s.Attainment,
		TTFTP50:    s.TTFTP50,
		TTFTP99:    s.TTFTP99,
		ITLP99:     s.ITLP99,
		Switches:   s.Switches,
		Failed:     s.Failed,

		ModelsMeasures: measuresOf(s),
	}
}

// alwaysActive runs k continuously busy models on one GPU, averaged over random model sets.
func (o *ModelsOptions) alwaysActive(k int) ModelsScenario {
	const draws = 40
	name := fmt.Sprintf("%d active models on a GPU", k)
	var sum [4]ModelsRun // by policy: 0 is gpupool, 1 Aegaeon, 2 dedicated GPUs, and 3 the upper bound
	for i := range uint64(draws) {
		t := serving.Steady(o.Seed*draws+i, k, 2*modelsHour)
		c := modelsClusterConfig(cost.PlannedSwitch)
		for policy, s := range []serving.Score{
			serving.Gpupool(t, 1, c, modelsObjectives),
			serving.AegaeonDecodeOnly(t, c, modelsObjectives),
			serving.Dedicated(t, modelsObjectives),
			serving.MaxAttainment(t, modelsObjectives),
		} {
			gpus := 1
			if policy == 2 { // the dedicated baseline has one GPU per model
				gpus = k
			}
			r := modelsRun(name, t, gpus, s)
			// Accumulate the means of the attainment and latency percentiles, and the totals of switches and failures.
			r.Attainment = min(r.Attainment/draws+sum[policy].Attainment, 1)
			r.TTFTP50 = r.TTFTP50/draws + sum[policy].TTFTP50
			r.TTFTP99 = r.TTFTP99/draws + sum[policy].TTFTP99
			r.ITLP99 = r.ITLP99/draws + sum[policy].ITLP99
			r.Switches += sum[policy].Switches
			r.Failed += sum[policy].Failed
			sum[policy] = r
		}
	}
	return ModelsScenario{ModelsRun: sum[0], Baselines: map[string]ModelsRun{keyAegaeon: sum[1], keyDedicated: sum[2], keyBound: sum[3]}}
}

// objectivesWithGoal returns the objectives for a run that stops early once it cannot reach the given SLO attainment.
func objectivesWithGoal(attainment float64) serving.Objectives {
	return serving.Objectives{TTFT: modelsObjectives.TTFT, ITL: modelsObjectives.ITL, AttainmentGoal: attainment}
}

func meetsAttainmentGoal(s serving.Score) bool { return s.Attainment >= attainmentGoal }

// sparseTraffic finds the fewest GPUs for many models with sparse Poisson traffic.
func (o *ModelsOptions) sparseTraffic(switchTime time.Duration) ModelsScenario {
	t := serving.Poisson(o.Seed, o.Models, modelsRate, modelsHour)
	name := fmt.Sprintf("%d models asked now and then, switch %.3g s", o.Models, switchTime.Seconds())
	compare := comparePolicies(t, modelsClusterConfig(switchTime), objectivesWithGoal(attainmentGoal))
	return compare(name, meetsAttainmentGoal)
}

// noPause finds the fewest GPUs for engines that cannot pause mid-response. Several fit on a GPU, so one can wake
// while the others finish their requests.
func (o *ModelsOptions) noPause() ModelsScenario {
	t := serving.Poisson(o.Seed, o.Models, modelsRate, modelsHour)
	name := fmt.Sprintf("%d models that cannot pause, with GPU memory for two or three", o.Models)
	findMinGPUs := func(p serving.Policy, wholeGPU bool) ModelsRun {
		c := modelsClusterConfig(cost.PlannedSwitch)
		c.NoPause = true
		c.WholeGPU = wholeGPU
		search := serving.NewSearch(p, t, c, objectivesWithGoal(attainmentGoal))
		firstGuess := o.Models / 6
		gpus, s := search(firstGuess, 1 /* minGPUs */, meetsAttainmentGoal)
		return modelsRun(name, t, gpus, s)
	}
	return ModelsScenario{
		ModelsRun: findMinGPUs(serving.Gpupool, false),
		Baselines: map[string]ModelsRun{ // In the baselines, an awake model takes a whole GPU.
			keyOneAwake:        findMinGPUs(serving.Gpupool, true),
			keyBetweenRequests: findMinGPUs(serving.BetweenRequests, true),
		},
	}
}

// marketQuantiles finds the fewest GPUs that meet the goal in 50, 95 and 99 % of time windows, under real
// popularity and bursts.
func (o *ModelsOptions) marketQuantiles() ([]ModelsScenario, []string, error) {
	x, err := o.marketplaceLog(o.Models, modelsMarketLength, o.Seed)
	if err != nil {
		return nil, nil, err
	}
	// Below half the goal, even the median window fails.
	compare := comparePolicies(serving.FromLog(x, o.Seed), modelsClusterConfig(cost.PlannedSwitch), objectivesWithGoal(attainmentGoal/2))
	var out []ModelsScenario
	for _, q := range []int{50, 95, 99} {
		name := fmt.Sprintf("%d models of a market, well served in %d %% of the time", x.Models, q)
		out = append(out, compare(name, func(s serving.Score) bool {
			// The attainments are in ascending order, so with 100 windows and q = 95, the one at index 5 must meet the
			// goal. An overcommit is a moment at which a GPU or a host would have run out of memory.
			return s.Overcommits == 0 && s.SortedWindowAttainments[len(s.SortedWindowAttainments)*(100-q)/100] >= attainmentGoal
		}))
	}
	return out, []string{"the market: " + x.Provenance}, nil
}

// overnight runs serving that releases GPUs to training at night. The baseline keeps all of them.
func (o *ModelsOptions) overnight() ([]ModelsScenario, []string, error) {
	t := serving.OvernightTraffic(o.Seed, 60, modelsRate)
	night, err := serving.Overnight(t, modelsClusterConfig(cost.PlannedSwitch), modelsObjectives)
	if err != nil {
		return nil, nil, err
	}
	name := "60 models, a night and a morning beside training"
	result := ModelsScenario{
		ModelsRun: modelsRun(name, t, int(math.Round(night.MeanHeld)), night.Score),
		Baselines: map[string]ModelsRun{
			keyNoLending: modelsRun(name, t, night.GPUs,
				serving.Gpupool(t, night.GPUs, modelsClusterConfig(cost.PlannedSwitch), modelsObjectives)),
			keyDedicated: modelsRun(name, t, len(t.Models), serving.Dedicated(t, modelsObjectives)),
		},
	}
	note := fmt.Sprintf("the night: the endpoint held %d to %d of %d GPUs, and the mean is shown; "+
		"training ran on the others for %.0f GPU hours and was preempted %d times; %d requests failed",
		night.MinHeld, night.MaxHeld, night.GPUs, night.TrainingHours, night.Preempted, night.Failed)
	return []ModelsScenario{result}, []string{note}, nil
}

// comparePolicies returns a function that finds the fewest GPUs for gpupool and for each baseline. Simulation results
// are cached across calls of that function.
func comparePolicies(t *serving.Traffic, c serving.ClusterConfig, objectives serving.Objectives) func(name string, meetsGoal func(serving.Score) bool) ModelsScenario {
	lowerBound := serving.MinGPUs(t, modelsObjectives)
	betweenRequests := serving.NewSearch(serving.BetweenRequests, t, c, objectives)
	aegaeon := serving.NewSearch(serving.Aegaeon, t, c, objectives)
	lru := serving.NewSearch(serving.LRU, t, c, objectives)
	gpupool := serving.NewSearch(serving.Gpupool, t, c, objectives)
	return func(name string, meetsGoal func(serving.Score) bool) ModelsScenario {
		findMinGPUs := func(search serving.Search, guess int) ModelsRun {
			gpus, s := search(guess, lowerBound, meetsGoal)
			return modelsRun(name, t, gpus, s)
		}
		// A guess is only where a search starts. This policy's result provides the guesses for the others.
		betweenRequestsRun := findMinGPUs(betweenRequests, lowerBound+len(t.Models)/10)
		return ModelsScenario{ModelsRun: findMinGPUs(gpupool, betweenRequestsRun.GPUs), Baselines: map[string]ModelsRun{
			keyBetweenRequests: betweenRequestsRun,
			keyAegaeon:         findMinGPUs(aegaeon, betweenRequestsRun.GPUs*3/2),
			keyLRU:             findMinGPUs(lru, betweenRequestsRun.GPUs),
			keyDedicated:       modelsRun(name, t, len(t.Models), serving.Dedicated(t, modelsObjectives)),
			keyBound:           modelsRun(name, t, lowerBound, serving.Score{Attainment: 1}),
		}}
	}
}
