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
		"office-forty-fast assumes reloads at 6 GB/s, and office-even-480 is one-server-even with 480 GiB. " +
		"cluster: pods that cannot measure GPU memory, from minute 30 (market) or 15 (production). " +
		"autoscaled and daily: the Helm chart's default policy, under which unneeded GPUs go back; slow nodes take five minutes to join. " +
		"Lengths are drawn from the quantiles of public traces, and agents are synthetic. " +
		"Step times are extrapolated from H800 profiles. " +
		"The baselines know each model's mean load, start warm, and use spare host memory as a prefix cache. " +
		"Each figure is that of the worst seed"
)

// ModelsGoodput holds a policy's share of good requests (answered in full within the latency SLOs) in a team scenario,
// which serves a typical team's mix of models on a fixed number of GPUs. Each figure is that of the worst seed.
type ModelsGoodput struct {
	Good            float64            `json:"good"` // share of the requests; 0 if the models do not fit
	GoodByKind      map[string]float64 `json:"good_by_kind,omitempty"`
	RequestsPerHour int                `json:"requests_per_hour"` // lower on a slow server, because agents wait for each response

	GPUsHeld          int `json:"gpus_held,omitempty"`           // at the peak
	GPUsStaticPacking int `json:"gpus_static_packing,omitempty"` // the fewest on which that gives 95 % good requests, on the first seed

	MeanGPUsHeld  float64 `json:"mean_gpus_held,omitempty"` // after the warm-up
	MeanNodesHeld float64 `json:"mean_nodes_held,omitempty"`
}

// runTeam runs every policy on one team's deployment.
func (o *ModelsOptions) runTeam(team serving.Scenario) ([]ModelsScenario, []string, error) {
	objectives := modelsObjectives
	objectives.WarmUp = team.WarmUp
	policies := map[string]serving.Policy{"": serving.Gpupool, keyLRU: serving.LRU, keyStaticPacking: serving.Static}
	if strings.HasPrefix(team.Name, "office") {
		policies["without_disk"] = serving.WithoutDisk
	}
	staticGPUs := 0
	runs := map[string]ModelsRun{} // by baseline key; "" is gpupool
	seeds := team.Seeds(o.Seed)
	for _, seed := range seeds[:min(o.Seeds, len(seeds))] {
		traffic, costs, err := team.Generate(seed)
		if err != nil {
			return nil, nil, err
		}
		if costs.Autoscaled { // The baselines would hold all the GPUs that are available.
			policies = map[string]serving.Policy{"": serving.Gpupool}
		} else if seed == o.Seed && !strings.HasPrefix(team.Name, "team") {
			staticGPUs = serving.StaticGPUs(traffic, traffic.DedicatedGPUs()/3, costs, objectives)
		}
		for name, serve := range policies { // map order is irrelevant: the runs are independent
			score := serve(traffic, team.GPUs, costs, objectives)
			r := modelsRun(team.Name, traffic, team.GPUs, score)
			previous := runs[name] // the merged result of the earlier seeds
			r.ClientLatency = &score.ClientSLO
			perHour := float64(score.ClientSLO.Requests) / (traffic.Length() - team.WarmUp).Hours()
			failed, fromStart := max(r.Failed, previous.Failed), score.GoodFromStart
			worst := &ModelsGoodput{score.ClientSLO.Good, map[string]float64{}, int(perHour), score.PeakGPUs, staticGPUs, score.MeanGPUs, score.MeanHosts}
			for kind, x := range score.ByModel { // map order is irrelevant: copies into a map
				worst.GoodByKind[kind] = x.Good
			}

			// Merge this seed with the earlier ones, if any. r becomes the run with the lowest share of good requests,
			// and worst gets the minimum of each figure, which may come from different seeds. A run embeds its
			// ModelsGoodput, so previous.Good is the minimum so far.
			if previous.ModelsGoodput != nil {
				if previous.Good < worst.Good {
					r = previous
					worst.Good = previous.Good
				}
				fromStart, worst.GPUsHeld = min(fromStart, previous.GoodFromStart), max(worst.GPUsHeld, previous.GPUsHeld)
				worst.MeanGPUsHeld = max(worst.MeanGPUsHeld, previous.MeanGPUsHeld)
				worst.MeanNodesHeld = max(worst.MeanNodesHeld, previous.MeanNodesHeld)
				worst.RequestsPerHour = min(worst.RequestsPerHour, previous.RequestsPerHour)
				for kind, good := range worst.GoodByKind { // map order is irrelevant: the entries are independent
					worst.GoodByKind[kind] = min(good, previous.GoodByKind[kind])
				}
			}

			r.ModelsGoodput, r.Failed, r.GoodFromStart = worst, failed, fromStart
			r.Seeds = append(slices.Clip(previous.Seeds), ModelsSeed{
				Seed:       seed,
				GPUs:       team.GPUs,
				Attainment: score.Attainment,
				Good:       score.ClientSLO.Good,
			})
			runs[name] = r
		}
	}

	// Separate gpupool's run, which has the empty key, from the baselines.
	ours := runs[""]
	delete(runs, "")
	return []ModelsScenario{{ModelsRun: ours, Baselines: runs, TargetGoodput: team.Target}}, []string{teamNote}, nil
}

func (r *ModelsResult) teamSection() htmlreport.Section {
	s := htmlreport.Section{
		Title: "Good requests on a given number of GPUs",
		Head:  []string{"scenario", "models", "gpus", "gpupool", "from minute 0", "failed", "worst model", keyLRU, keyStaticPacking, "requests/h", "mean gpus held"},
	}
	percent := htmlreport.Percent
	for _, x := range r.Scenarios {
		if x.ModelsGoodput == nil || x.ModelsJobs != nil {
			continue
		}
		worstKind := slices.Min(slices.Collect(maps.Values(x.GoodByKind)))
		row := []string{x.Name, fmt.Sprint(x.Models), fmt.Sprint(x.GPUs), percent(x.Good), percent(x.GoodFromStart), fmt.Sprint(x.Failed), percent(worstKind)}
		for _, name := range []string{keyLRU, keyStaticPacking} {
			if b, ran := x.Baselines[name]; !ran {
				row = append(row, "–")
			} else if b.RequestsPerHour > 0 {
				row = append(row, percent(b.Good))
			} else {
				row = append(row, "does not fit")
			}
		}
		if x.GPUsStaticPacking > 0 {
			s.Conclusions = append(s.Conclusions, fmt.Sprintf("%s held %d GPUs; static packing needs %d, and dedicated placement %d.",
				x.Name, x.GPUsHeld, x.GPUsStaticPacking, x.GPUsStatic))
		}
		s.AddTextRow(append(row, fmt.Sprint(x.RequestsPerHour), fmt.Sprintf("%.1f", x.MeanGPUsHeld))...)
	}
	return s
}
