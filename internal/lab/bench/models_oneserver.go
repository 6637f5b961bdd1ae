package bench

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// The one-server scenarios: forty models of 7-14B on a server with 1 TB of memory, from a cold start. They have two
// goals: SLO attainment (the share of time in which tokens are on time), and the share of good requests (those answered
// in full within the latency SLOs).
const (
	oneServerModels  = 40
	oneServerHostMiB = 950 << 10
	oneServerLength  = 3 * time.Hour
	oneServerWarmUp  = 30 * time.Minute

	keyLRU           = "lru"
	keyStaticPacking = "static_packing"
)

// ModelsSeed is one seed's result.
type ModelsSeed struct {
	Seed       uint64  `json:"seed"`
	GPUs       int     `json:"gpus"`       // the fewest GPUs that meet the attainment goal
	Attainment float64 `json:"attainment"` // attainment on that many GPUs

	GPUsForGoodput int     `json:"good_gpus,omitempty"` // the fewest GPUs for 95 % good requests
	Good           float64 `json:"good,omitempty"`      // share of good requests on GPUsForGoodput

	MeanGPUsHeld float64 `json:"mean_gpus_held,omitempty"` // in the team scenarios
}

// oneServerLoad is one seed's traffic. merged is the same traffic with each LoRA adapter merged into a full model, for
// policies that cannot serve adapters.
type oneServerLoad struct{ traffic, merged *serving.Traffic }

// oneServerScenario configures one scenario. targetGPUs and targetGPUsForGoodput are the most GPUs that gpupool should need
// for the attainment goal and for the good-request goal.
type oneServerScenario struct {
	name                             string
	load                             func(seed uint64) (oneServerLoad, error)
	ttft, switchTime                 time.Duration // ttft 0 means 10 s; switchTime 0 means the cost model's times
	hostMiB                          int64         // 0 selects oneServerHostMiB
	pods                             bool          // workers run as Kubernetes pods
	copyOnce                         bool          // repeated sleeps copy only what has changed, for every policy
	targetGPUs, targetGPUsForGoodput int
}

func (o *ModelsOptions) oneServerRunners() (all []modelsRunner) {
	type change = func(*serving.Traffic) *serving.Traffic
	uniform := func(models int, changes ...change) func(uint64) (oneServerLoad, error) {
		return func(seed uint64) (oneServerLoad, error) {
			t := serving.Poisson(seed, models, modelsRate, oneServerLength).WithOneServerMix(seed)
			for _, apply := range changes {
				t = apply(t)
			}
			return oneServerLoad{t, t}, nil
		}
	}
	marketplace := func(models int) func(uint64) (oneServerLoad, error) {
		return func(seed uint64) (oneServerLoad, error) {
			x, err := o.marketplaceLog(models, oneServerLength, seed)
			if err != nil {
				return oneServerLoad{}, err
			}
			t := serving.FromLog(x, seed).WithOneServerMix(seed)
			return oneServerLoad{t, t}, nil
		}
	}
	adapters := func(seed uint64) (l oneServerLoad, _ error) {
		l.traffic, l.merged = serving.Poisson(seed, oneServerModels, modelsRate, oneServerLength).Adapters()
		return l, nil
	}
	const tightTTFT = 3 * time.Second
	for _, s := range []oneServerScenario{
		{name: "one-server-even", load: uniform(oneServerModels), copyOnce: true, targetGPUs: 7, targetGPUsForGoodput: 4},
		{name: "one-server-stock-even", load: uniform(oneServerModels), targetGPUs: 7, targetGPUsForGoodput: 5},
		{name: "one-server-newer-full", load: uniform(oneServerModels, (*serving.Traffic).WithNewerModels)},
		{name: "one-server-newer-32k", load: uniform(oneServerModels, (*serving.Traffic).WithNewerModelsAt32k)},
		{name: "one-server-pods", load: uniform(oneServerModels), pods: true, targetGPUs: 7, targetGPUsForGoodput: 5},
		{name: "one-server-even-3s", load: uniform(oneServerModels), ttft: tightTTFT, targetGPUsForGoodput: 6},
		{name: "one-server-even-3s-fp8", load: uniform(oneServerModels, (*serving.Traffic).FP8), ttft: tightTTFT, targetGPUsForGoodput: 4},
		{name: "one-server-100-3s-fp8", load: uniform(100, (*serving.Traffic).FP8), ttft: tightTTFT, hostMiB: 2 << 20, targetGPUsForGoodput: 9},
		{name: "one-server-100-market", load: marketplace(100), hostMiB: 3 << 20},
		{name: "one-server-market", load: marketplace(oneServerModels), targetGPUs: 4},
		{name: "one-server-adapters", load: adapters, targetGPUs: 2},
		{name: "one-server-conversations", load: uniform(oneServerModels, (*serving.Traffic).Conversations)},
		{name: "one-server-slow-even", load: uniform(oneServerModels), switchTime: cost.MeasuredSwitch, copyOnce: true, targetGPUsForGoodput: 7},
		{name: "one-server-stock-slow-even", load: uniform(oneServerModels), switchTime: cost.MeasuredSwitch},
		{name: "one-server-limited-8s", load: uniform(oneServerModels), switchTime: 8 * time.Second},
		{name: "one-server-limited-480", load: uniform(oneServerModels), hostMiB: 480 << 10},
		{name: "one-server-limited-240", load: uniform(oneServerModels), hostMiB: 240 << 10},
		{name: "one-server-slow-market", load: marketplace(oneServerModels), switchTime: cost.MeasuredSwitch},
	} {
		all = append(all, modelsRunner{s.name, func() ([]ModelsScenario, []string, error) {
			x, err := o.runOneServer(s)
			return []ModelsScenario{x}, []string{oneServerNote}, err
		}})
	}
	return all
}

const oneServerNote = "one-server: 40 models (24 of 7B, 8 of 9B, 4 of 13B, " +
	"4 of 14B) on H100s with 950 GiB of host memory for each eight, or 100 models with 2 TiB in FP8 and 3 TiB in the market; " +
	"0.037 requests/s for each model for 3 h, starting with no engine. Good requests count after the first 30 minutes. " +
	"Contexts are of 4k and 32k tokens. The newer models are of 8-14B, with 40k to 128k tokens or with 32k. " +
	"A sleep or a wake takes 0.05 s + 0.0225 s/GiB; in the slow scenarios the two take 4.4 s for 17 GiB. FP8 makes tokens 33 % faster. " +
	"The limited scenarios have swaps of 8 s, or 480 or 240 GiB. " +
	"In one-server-even and one-server-slow-even, a repeated sleep copies only what has changed, as with vLLM 0.36 or later. " +
	"Adapters are of rank 32 on three bases, and cost 2 ms a token, 25 % of prefill and 0.5 s a load. " +
	"Each row is the seed that needs the most GPUs"

// runOneServer finds the fewest GPUs for each policy.
func (o *ModelsOptions) runOneServer(s oneServerScenario) (ModelsScenario, error) {
	objectives := serving.Objectives{TTFT: cmp.Or(s.ttft, modelsObjectives.TTFT), ITL: modelsObjectives.ITL, WarmUp: oneServerWarmUp}
	costs := serving.ClusterConfig{Switch: s.switchTime, Pods: s.pods, CopyOnce: s.copyOnce, HostMiB: cmp.Or(s.hostMiB, oneServerHostMiB)}
	runs := map[string]ModelsRun{} // by baseline key; "" is gpupool
	for seed := o.Seed; seed < o.Seed+uint64(o.Seeds); seed++ {
		l, err := s.load(seed)
		if err != nil {
			return ModelsScenario{}, err
		}
		record := func(name string, r ModelsRun) {
			r.Name = s.name
			runs[name] = mergeWorstRun(runs[name], r, seed)
		}
		// sizePolicy searches for a policy's fewest GPUs, starting from the result of earlier seeds or else from guess.
		sizePolicy := func(name string, p serving.Policy, t *serving.Traffic, guess int, withGoodGoal bool) {
			record(name, fewestForGoals(p, t, costs, objectives, cmp.Or(runs[name].GPUs, guess), withGoodGoal))
		}
		// The theoretical lower bound is reported as a baseline, and is also the basis of most guesses.
		bound := modelsRun(s.name, l.traffic, serving.MinGPUs(l.traffic, objectives), serving.Score{Attainment: 1})
		bound.GPUsForGoodput = serving.MinGPUs(l.traffic, serving.Objectives{
			TTFT:        objectives.TTFT,
			ITL:         objectives.ITL,
			GoodputGoal: serving.GoodputGoal,
		})
		const bothGoals, attainmentOnly = true, false
		sizePolicy(keyLRU, serving.LRU, l.traffic, bound.GPUs+2, bothGoals)
		sizePolicy("", serving.Gpupool, l.traffic, cmp.Or(s.targetGPUsForGoodput, bound.GPUs+1), bothGoals)
		sizePolicy(keyStaticPacking, serving.Static, l.traffic, len(l.traffic.Models)/3, bothGoals)
		sizePolicy(keyBetweenRequests, serving.BetweenRequests, l.merged, bound.GPUs+4, attainmentOnly)
		sizePolicy(keyAegaeon, serving.Aegaeon, l.merged, bound.GPUs+8, attainmentOnly)
		record(keyDedicated, modelsRun(s.name, l.merged, len(l.merged.Models), serving.Dedicated(l.merged, objectives)))
		record(keyBound, bound)
	}
	ours := runs[""]
	delete(runs, "")
	return ModelsScenario{
		ModelsRun:            ours,
		Baselines:            runs,
		TargetGPUs:           s.targetGPUs,
		TargetGPUsForGoodput: s.targetGPUsForGoodput,
		TTFTLimitS:           objectives.TTFT.Seconds(),
	}, nil
}

// fewestForGoals finds the fewest GPUs for the attainment goal and, if withGoodGoal is set, for the good-request goal.
func fewestForGoals(p serving.Policy, t *serving.Traffic, c serving.ClusterConfig, objectives serving.Objectives, guess int, withGoodGoal bool) ModelsRun {
	objectives.AttainmentGoal = attainmentGoal
	if withGoodGoal {
		objectives.GoodputGoal = serving.GoodputGoal
	}
	search := serving.NewSearch(p, t, c, objectives)
	// Both goals also forbid overcommits: moments at which a GPU or a host would have run out of memory.
	gpus, score := search(guess, 1 /* minGPUs */, func(x serving.Score) bool { return x.Overcommits == 0 && meetsAttainmentGoal(x) })
	r := modelsRun("", t, gpus, score)
	if withGoodGoal {
		r.GPUsForGoodput, score = search(gpus, 1 /* minGPUs */, func(x serving.Score) bool {
			return x.Overcommits == 0 && x.Failed == 0 && x.ClientSLO.Good >= serving.GoodputGoal
		})
		r.ClientLatency, r.ModelsMeasures = &score.ClientSLO, measuresOf(score)
		r.RecomputedHistory = score.RecomputedHistory
	}
	return r
}

// mergeWorstRun merges one seed's run into the earlier ones. For each goal it keeps the figures of the worst seed.
// That is the seed that needs the most GPUs or, among those, has the lowest score.
func mergeWorstRun(previous, r ModelsRun, seed uint64) ModelsRun {
	goodShare := func(r ModelsRun) float64 { return cmp.Or(r.ClientLatency, &slo.Summary{}).Good }
	worst, worstForGood := r, r
	if previous.GPUs > r.GPUs || previous.GPUs == r.GPUs && previous.Attainment < r.Attainment {
		worst = previous
	}
	if previous.GPUsForGoodput > r.GPUsForGoodput || previous.GPUsForGoodput == r.GPUsForGoodput && goodShare(previous) < goodShare(r) {
		worstForGood = previous
	}
	worst.GPUsForGoodput = worstForGood.GPUsForGoodput
	worst.ClientLatency, worst.ModelsMeasures = worstForGood.ClientLatency, worstForGood.ModelsMeasures
	worst.RecomputedHistory = worstForGood.RecomputedHistory
	worst.Seeds = append(slices.Clip(previous.Seeds), ModelsSeed{seed, r.GPUs, r.Attainment, r.GPUsForGoodput, goodShare(r), 0})
	return worst
}
