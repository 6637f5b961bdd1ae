package bench

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/serving"
)

const (
	teamNote = "team: fixed GPUs and default flags (team-replicas has --copies 4), for 90 minutes from a cold start, " +
		"of which the last 60 count. " +
		"Lengths are drawn from the quantiles of public traces, and agents are synthetic. " +
		"Step times are extrapolated from H800 profiles. " +
		"The baselines know each model's mean load, start warm and have no prefix cache in host memory. " +
		"Each figure is that of the worst seed"
)

// ModelsGoodput holds a policy's share of good requests (answered in full within the latency SLOs) in a team scenario,
// which serves a typical team's mix of models on a fixed number of GPUs. Each figure is that of the worst seed.
type ModelsGoodput struct {
	Good            float64            `json:"good"` // share of the requests; 0 if the models do not fit
	GoodByKind      map[string]float64 `json:"good_by_kind,omitempty"`
	RequestsPerHour int                `json:"requests_per_hour"` // lower on a slow server, because agents wait for each response
}

// runTeam runs every policy on one team's deployment.
func (o *ModelsOptions) runTeam(team serving.Team) ([]ModelsScenario, []string, error) {
	objectives := modelsObjectives
	objectives.WarmUp = serving.TeamWarmUp
	runs := map[string]ModelsRun{}                      // by baseline key; "" is gpupool
	seeds := []uint64{o.Seed, o.Seed + 1, o.Seed + 100} // Seed+100 is held out: the scheduler was tuned on low seeds only.
	for _, seed := range seeds[:min(o.Seeds, len(seeds))] {
		traffic, costs, err := team.Generate(seed, serving.TeamLength)
		if err != nil {
			return nil, nil, err
		}
		for name, serve := range map[string]serving.Policy{"": serving.Gpupool, keyLRU: serving.LRU, keyStaticPacking: serving.Static} { // map order is irrelevant: the runs are independent
			score := serve(traffic, team.GPUs, costs, objectives)
			r := modelsRun(team.Name, traffic, team.GPUs, score)
			previous := runs[name] // the merged result of the earlier seeds
			r.ClientLatency = &score.ClientSLO
			// The measured period is one hour, so its request count is also RequestsPerHour.
			worst := &ModelsGoodput{score.ClientSLO.Good, map[string]float64{}, score.ClientSLO.Requests}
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
				worst.RequestsPerHour = min(worst.RequestsPerHour, previous.RequestsPerHour)
				for kind, good := range worst.GoodByKind { // map order is irrelevant: the entries are independent
					worst.GoodByKind[kind] = min(good, previous.GoodByKind[kind])
				}
			}

			r.ModelsGoodput = worst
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
		Title: "Good requests of teams' workloads",
		Head:  []string{"scenario", "models", "gpus", "gpupool", "its worst kind of model", keyLRU, keyStaticPacking, "requests/h"},
	}
	percent := htmlreport.Percent
	for _, x := range r.Scenarios {
		if x.ModelsGoodput == nil || x.ModelsJobs != nil {
			continue
		}
		worstKind := slices.Min(slices.Collect(maps.Values(x.GoodByKind)))
		row := []string{x.Name, fmt.Sprint(x.Models), fmt.Sprint(x.GPUs), percent(x.Good), percent(worstKind)}
		for _, name := range []string{keyLRU, keyStaticPacking} {
			if b := x.Baselines[name]; b.RequestsPerHour > 0 {
				row = append(row, percent(b.Good))
			} else {
				row = append(row, "does not fit")
			}
		}
		s.Rows = append(s.Rows, append(row, fmt.Sprint(x.RequestsPerHour)))
	}
	return s
}
