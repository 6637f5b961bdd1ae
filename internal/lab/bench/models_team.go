package bench

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/serving"
)

const (
	teamNote = "team: fixed GPUs and default flags (team-replicas has --copies 4), for 90 minutes from a cold start, " +
		"of which the last 60 count. office: two days of assumed chat on one server, from the first request; " +
		"office-forty-fast assumes reloads at 6 GB/s, and office-even-480 is one-server-stock-even with 480 GiB. " +
		"Those that end in fast-disk have a disk of 6 GB/s, and in fast-loader their models of one GPU also reload at that rate. " +
		"cluster: pods that cannot measure GPU memory, from minute 30 (market) or 15 (production). " +
		"autoscaled and daily: the Helm chart's default policy, under which unneeded GPUs go back; slow nodes take five minutes to join. " +
		"autoscaled-trace follows the rates and bursts of ServeGen's clients (Apache-2.0), and its seed chooses the day. " +
		"Lengths are drawn from the quantiles of public traces, and agents are synthetic. " +
		"Step times are extrapolated from H800 profiles. " +
		"The baselines know the load, have the replicas that it needs, and use spare host memory as a prefix cache. " +
		"Those that swap use vLLM's level 2 sleep where RAM is short, and the scenario's loader, but cannot pause an answer. " +
		"Those that choose their GPUs take the fewest for 95 % good requests, 90 % for each kind of model, and no failure. " +
		"All start warm, except the autoscaler for each model, which follows KubeAI's rule. " +
		"The worst kind is the models of one size and a similar load with the lowest share of good requests. " +
		"Each figure is that of the worst seed"

	keyPerModelAutoscaler = "per_model_autoscaler"
	keySplitByHand        = "split_by_hand"
)

// ModelsGoodput holds a policy's share of good requests (answered in full within the latency SLOs) in a team scenario,
// which serves a typical team's mix of models on at most a given number of GPUs. Each figure is that of the worst seed.
type ModelsGoodput struct {
	Good            float64            `json:"good"` // share of the requests; 0 if the models do not fit
	GoodByKind      map[string]float64 `json:"good_by_kind,omitempty"`
	RequestsPerHour int                `json:"requests_per_hour"` // lower on a slow server, because agents wait for each response

	GPUsHeld          int `json:"gpus_held,omitempty"`           // at the peak
	GPUsStaticPacking int `json:"gpus_static_packing,omitempty"` // the fewest on which that gives 95 % good requests, on the first seed

	MeanGPUsHeld float64 `json:"mean_gpus_held,omitempty"` // after the warm-up
}

// runTeam runs every policy on one team's deployment.
func (o *ModelsOptions) runTeam(team serving.Scenario) ([]ModelsScenario, []string, error) {
	objectives := modelsObjectives
	objectives.WarmUp = team.WarmUp
	staticGPUs := 0
	runs := map[string]ModelsRun{} // by baseline key; "" is gpupool
	seeds := team.Seeds(o.Seed)
	for _, seed := range seeds[:min(o.Seeds, len(seeds))] {
		traffic, costs, err := team.Generate(seed)
		if err != nil {
			return nil, nil, err
		}
		baselines := team.Baselines(traffic, costs, objectives)
		add := func(key string, gpus int, score serving.Score) {
			r := teamRun(team, baselines.SizedTraffic(), gpus, score)
			r.Seeds = []ModelsSeed{{Seed: seed, GPUs: gpus, Attainment: score.Attainment, Good: r.Good, MeanGPUsHeld: r.MeanGPUsHeld}}
			if costs.Autoscaled {
				r.Saving = 1 - r.MeanGPUsHeld/float64(r.GPUsStatic)
			}
			runs[key] = worstOfSeeds(runs[key], r)
		}
		add("", team.GPUs, serving.Gpupool(traffic, team.GPUs, costs, objectives))
		if strings.HasPrefix(team.Name, "office") {
			add("without_disk", team.GPUs, serving.WithoutDisk(traffic, team.GPUs, costs, objectives))
		}
		if !costs.Autoscaled { // Otherwise these would hold all the GPUs that are available.
			ample := serving.WithAmpleReplicas(traffic, costs, objectives)
			add(keyLRU, team.GPUs, serving.LRU(ample, team.GPUs, costs, objectives))
			if !team.HasAllBaselines() {
				add(keyStaticPacking, team.GPUs, serving.Static(ample, team.GPUs, costs, objectives))
			}
		}
		switch {
		case team.HasAllBaselines():
			for key, run := range sizedBaselines(baselines) { // map order is irrelevant: the runs are independent
				score := run()
				add(key, score.PeakGPUs, score)
			}
		case seed == o.Seed && !strings.HasPrefix(team.Name, "team"):
			staticGPUs = baselines.StaticPacking().PeakGPUs
		}
	}
	for _, r := range runs { // map order is irrelevant: the entries are independent
		r.GPUsStaticPacking = staticGPUs
	}

	// Separate gpupool's run, which has the empty key, from the baselines.
	ours := runs[""]
	delete(runs, "")
	return []ModelsScenario{{ModelsRun: ours, Baselines: runs, TargetGoodput: team.Target}}, []string{teamNote}, nil
}

// sizedBaselines are the alternatives that choose their own number of GPUs.
func sizedBaselines(b *serving.Baselines) map[string]func() serving.Score {
	return map[string]func() serving.Score{
		keyDedicated: b.Dedicated, keyStaticPacking: b.StaticPacking,
		keyPerModelAutoscaler: b.PerModelAutoscaler, keySplitByHand: b.SplitByHand,
	}
}

func teamRun(team serving.Scenario, sized *serving.Traffic, gpus int, score serving.Score) ModelsRun {
	r := modelsRun(team.Name, sized, gpus, score)
	r.ClientLatency = &score.ClientSLO
	r.ModelsGoodput = &ModelsGoodput{
		Good: score.ClientSLO.Good, GoodByKind: map[string]float64{}, GPUsHeld: score.PeakGPUs, MeanGPUsHeld: score.MeanGPUs,
		RequestsPerHour: int(float64(score.ClientSLO.Requests) / (sized.Length() - team.WarmUp).Hours()),
	}
	for kind, x := range score.ByModel { // map order is irrelevant: copies into a map
		r.GoodByKind[kind] = x.Good
	}
	return r
}

// worstOfSeeds returns the run with the lower share of good requests. It gets the worse of each figure that is published,
// which may come from the other seed.
func worstOfSeeds(a, b ModelsRun) ModelsRun {
	if a.ModelsGoodput == nil {
		return b
	}
	seeds := slices.Concat(a.Seeds, b.Seeds)
	if b.Good <= a.Good {
		a, b = b, a
	}
	a.Seeds, a.Failed, a.Saving = seeds, max(a.Failed, b.Failed), min(a.Saving, b.Saving)
	a.GPUs, a.GPUsStatic, a.GPUsHeld = max(a.GPUs, b.GPUs), max(a.GPUsStatic, b.GPUsStatic), max(a.GPUsHeld, b.GPUsHeld)
	a.MeanGPUsHeld, a.MeanNodesHeld = max(a.MeanGPUsHeld, b.MeanGPUsHeld), max(a.MeanNodesHeld, b.MeanNodesHeld)
	a.GoodFromStart, a.WorstKindGood = min(a.GoodFromStart, b.GoodFromStart), min(a.WorstKindGood, b.WorstKindGood)
	a.StartsPerHour, a.RequestsPerHour = max(a.StartsPerHour, b.StartsPerHour), min(a.RequestsPerHour, b.RequestsPerHour)
	for kind, good := range b.GoodByKind { // map order is irrelevant: the entries are independent
		if other, ok := a.GoodByKind[kind]; !ok || good < other {
			a.GoodByKind[kind] = good
		}
	}
	return a
}

// teamSection has a row for each scenario, and one below it for each baseline.
func (r *ModelsResult) teamSection() htmlreport.Section {
	s := htmlreport.Section{
		Title: "Good requests, and the GPUs held",
		Head:  []string{"scenario", "policy", "gpus held", "nodes", "good", "from minute 0", "worst kind", "failed", "starts/h", "requests/h"},
	}
	add := func(name, policy string, r ModelsRun) {
		if r.RequestsPerHour == 0 {
			s.AddTextRow(name, policy, "does not fit", "", "", "", "", "", "", "")
			return
		}
		percent := htmlreport.Percent
		s.AddTextRow(name, policy, fmt.Sprintf("%.1f", r.MeanGPUsHeld), fmt.Sprintf("%.1f", r.MeanNodesHeld), percent(r.Good),
			percent(r.GoodFromStart), percent(r.WorstKindGood), fmt.Sprint(r.Failed), fmt.Sprintf("%.0f", r.StartsPerHour), fmt.Sprint(r.RequestsPerHour))
	}
	for _, x := range r.Scenarios {
		if x.ModelsGoodput == nil || x.ModelsJobs != nil {
			continue
		}
		add(x.Name, "gpupool", x.ModelsRun)
		for _, key := range slices.Sorted(maps.Keys(x.Baselines)) {
			add("", key, x.Baselines[key])
		}
		s.Conclusions = append(s.Conclusions, x.losses()...)
		if x.GPUsStaticPacking > 0 {
			s.Conclusions = append(s.Conclusions, fmt.Sprintf("%s held %d GPUs; static packing needs %d, and dedicated placement %d.",
				x.Name, x.GPUsHeld, x.GPUsStaticPacking, x.GPUsStatic))
		}
	}
	return s
}

// losses says where a baseline that serves the load does so on fewer GPUs, or fails fewer requests.
func (x ModelsScenario) losses() (all []string) {
	var cheaper, safer []string
	for _, key := range slices.Sorted(maps.Keys(x.Baselines)) {
		b := x.Baselines[key]
		if b.Good < serving.GoodputGoal {
			continue
		}
		if b.MeanGPUsHeld < x.MeanGPUsHeld-0.05 {
			cheaper = append(cheaper, key)
		}
		if b.Failed < x.Failed {
			safer = append(safer, key)
		}
	}
	if cheaper != nil {
		all = append(all, fmt.Sprintf("In %s, gpupool holds more GPUs than %s.", x.Name, strings.Join(cheaper, ", ")))
	}
	if safer != nil {
		all = append(all, fmt.Sprintf("In %s, gpupool fails more requests than %s.", x.Name, strings.Join(safer, ", ")))
	}
	return all
}
