package bench

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// The one-server scenarios: forty models of 7-14B on a server with 1 TB of memory, from a cold start.
const (
	oneServerModels  = 40
	oneServerHostMiB = 950 << 10
	oneServerLength  = 3 * time.Hour
	oneServerWarmUp  = 30 * time.Minute

	lruSwapping   = "lru"
	staticPacking = "static_packing"
)

// ModelsSeed is one seed's result.
type ModelsSeed struct {
	Seed       uint64  `json:"seed"`
	GPUs       int     `json:"gpus"`       // the fewest with which this seed attains the goal
	Attainment float64 `json:"attainment"` // with that many

	GoodGPUs int     `json:"good_gpus,omitempty"` // the fewest for 95 % good requests
	Good     float64 `json:"good,omitempty"`      // their share with that many
}

// oneServerLoad is one seed's traffic, and the same for policies that cannot serve LoRA adapters.
type oneServerLoad struct{ traffic, merged *serving.Traffic }

// oneServer is a scenario. Its targets are the most GPUs that it should need for attainment and for good requests.
type oneServer struct {
	name               string
	load               func(seed uint64) (oneServerLoad, error)
	ttft, switchTime   time.Duration // 0 selects 10 s, and the cost model's times
	hostMiB            int64         // 0 selects oneServerHostMiB
	pods               bool
	target, goodTarget int
}

func (o *ModelsOptions) oneServerRunners() (all []modelsRunner) {
	type change = func(*serving.Traffic) *serving.Traffic
	even := func(models int, changes ...change) func(uint64) (oneServerLoad, error) {
		return func(seed uint64) (oneServerLoad, error) {
			t := serving.Poisson(seed, models, modelsRate, oneServerLength).OneServer(seed)
			for _, apply := range changes {
				t = apply(t)
			}
			return oneServerLoad{t, t}, nil
		}
	}
	market := func(models int) func(uint64) (oneServerLoad, error) {
		return func(seed uint64) (oneServerLoad, error) {
			x, err := o.market(models, oneServerLength, seed)
			if err != nil {
				return oneServerLoad{}, err
			}
			t := serving.FromLog(x, seed).OneServer(seed)
			return oneServerLoad{t, t}, nil
		}
	}
	adapters := func(seed uint64) (l oneServerLoad, _ error) {
		l.traffic, l.merged = serving.Poisson(seed, oneServerModels, modelsRate, oneServerLength).Adapters()
		return l, nil
	}
	const tightTTFT = 3 * time.Second
	for _, s := range []oneServer{
		{name: "one-server-even", load: even(oneServerModels), target: 7, goodTarget: 5},
		{name: "one-server-pods", load: even(oneServerModels), pods: true, target: 7, goodTarget: 5},
		{name: "one-server-even-3s", load: even(oneServerModels), ttft: tightTTFT, goodTarget: 6},
		{name: "one-server-even-3s-fp8", load: even(oneServerModels, (*serving.Traffic).FP8), ttft: tightTTFT, goodTarget: 4},
		{name: "one-server-100-3s-fp8", load: even(100, (*serving.Traffic).FP8), ttft: tightTTFT, hostMiB: 2 << 20, goodTarget: 9},
		{name: "one-server-100-market", load: market(100), hostMiB: 3 << 20},
		{name: "one-server-market", load: market(oneServerModels), target: 4},
		{name: "one-server-adapters", load: adapters, target: 2},
		{name: "one-server-conversations", load: even(oneServerModels, (*serving.Traffic).Conversations)},
		{name: "one-server-slow-even", load: even(oneServerModels), switchTime: cost.MeasuredSwitch},
		{name: "one-server-slow-market", load: market(oneServerModels), switchTime: cost.MeasuredSwitch},
	} {
		all = append(all, modelsRunner{s.name, func() ([]ModelsScenario, []string, error) {
			x, err := o.oneServer(s)
			return []ModelsScenario{x}, []string{oneServerNote}, err
		}})
	}
	return all
}

const oneServerNote = "one-server: 40 models (24 of 7B, 8 of 9B, 4 of 13B, 4 of 14B) on H100s with 950 GiB of host memory for each eight, or 100 models with 2 TiB in FP8 and 3 TiB in the market; " +
	"0.037 requests/s for each model for 3 h, starting with no engine. Good requests count after the first 30 minutes. " +
	"A sleep or a wake takes 0.05 s + 0.0225 s/GiB; in the slow scenarios the two take 4.4 s for 17 GiB. FP8 makes tokens 33 % faster. " +
	"Adapters are of rank 32 on three bases, and cost 2 ms a token, 25 % of prefill and 0.5 s a load. Each row is the seed that needs the most GPUs"

// oneServer finds the fewest GPUs for each policy.
func (o *ModelsOptions) oneServer(s oneServer) (ModelsScenario, error) {
	aim := serving.Objectives{TTFT: cmp.Or(s.ttft, modelsObjectives.TTFT), ITL: modelsObjectives.ITL, WarmUp: oneServerWarmUp}
	costs := serving.Costs{Switch: s.switchTime, Pods: s.pods, HostMiB: cmp.Or(s.hostMiB, oneServerHostMiB)}
	runs := map[string]ModelsRun{}
	for seed := o.Seed; seed < o.Seed+uint64(o.Seeds); seed++ {
		l, err := s.load(seed)
		if err != nil {
			return ModelsScenario{}, err
		}
		record := func(name string, r ModelsRun) {
			r.Name = s.name
			runs[name] = worseRun(runs[name], r, seed)
		}
		seek := func(name string, p serving.Policy, t *serving.Traffic, guess int, good bool) {
			record(name, fewestForGoals(p, t, costs, aim, cmp.Or(runs[name].GPUs, guess), good))
		}
		bound := modelsRun(s.name, l.traffic, serving.MinGPUs(l.traffic, aim), serving.Score{Attainment: 1})
		bound.GoodGPUs = serving.MinGPUs(l.traffic, serving.Objectives{TTFT: aim.TTFT, ITL: aim.ITL, GoodGoal: serving.GoodGoal})
		seek(lruSwapping, serving.LRU, l.traffic, bound.GPUs+2, true)
		seek("", serving.Gpupool, l.traffic, cmp.Or(s.goodTarget, bound.GPUs+1), true)
		seek(staticPacking, serving.Static, l.traffic, len(l.traffic.Models)/3, true)
		seek(keyBetweenRequests, serving.BetweenRequests, l.merged, bound.GPUs+4, false)
		seek(keyAegaeon, serving.Aegaeon, l.merged, bound.GPUs+8, false)
		record(keyDedicated, modelsRun(s.name, l.merged, len(l.merged.Models), serving.Dedicated(l.merged, aim)))
		record(keyBound, bound)
	}
	ours := runs[""]
	delete(runs, "")
	return ModelsScenario{
		ModelsRun:      ours,
		Baselines:      runs,
		TargetGPUs:     s.target,
		TargetGoodGPUs: s.goodTarget,
		TTFTLimitS:     aim.TTFT.Seconds(),
	}, nil
}

// fewestForGoals finds the fewest GPUs for the attainment goal and, if good is set, for the good-request goal.
func fewestForGoals(p serving.Policy, t *serving.Traffic, c serving.Costs, aim serving.Objectives, guess int, good bool) ModelsRun {
	aim.Goal = modelsGoal
	if good {
		aim.GoodGoal = serving.GoodGoal
	}
	search := serving.SearchOf(p, t, c, aim)
	gpus, score := search(guess, 1, func(x serving.Score) bool { return x.Overcommits == 0 && attains(x) })
	r := modelsRun("", t, gpus, score)
	if good {
		r.GoodGPUs, score = search(gpus, 1, func(x serving.Score) bool {
			return x.Overcommits == 0 && x.Failed == 0 && x.Clients.Good >= serving.GoodGoal
		})
		r.Clients = &score.Clients
		r.Reread = score.Reread
	}
	return r
}

// worseRun merges one seed's run into the earlier ones. For each goal it keeps the figures of the worst seed.
func worseRun(before, r ModelsRun, seed uint64) ModelsRun {
	goodShare := func(r ModelsRun) float64 { return cmp.Or(r.Clients, &slo.Summary{}).Good }
	worst, clients := r, r
	if before.GPUs > r.GPUs || before.GPUs == r.GPUs && before.Attainment < r.Attainment {
		worst = before
	}
	if before.GoodGPUs > r.GoodGPUs || before.GoodGPUs == r.GoodGPUs && goodShare(before) < goodShare(r) {
		clients = before
	}
	worst.GoodGPUs = clients.GoodGPUs
	worst.Clients = clients.Clients
	worst.Reread = clients.Reread
	worst.Seeds = append(slices.Clip(before.Seeds), ModelsSeed{seed, r.GPUs, r.Attainment, r.GoodGPUs, goodShare(r)})
	return worst
}
