package bench

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/serving"
)

const (
	teamNote = "team: fixed GPUs and default flags (team-replicas has --copies 4), for 90 minutes from a cold start, of which the last 60 count. " +
		"Lengths are drawn from the quantiles of public traces, and agents are synthetic. Step times are extrapolated from H800 profiles. " +
		"The baselines know each model's mean load, start warm and have no prefix cache in host memory. Each figure is that of the worst seed"
)

// ModelsGood is how well a policy serves a team's deployment. Each figure is that of the worst seed.
type ModelsGood struct {
	Good       float64            `json:"good"` // share of the requests; 0 if the models do not fit
	GoodByKind map[string]float64 `json:"good_by_kind,omitempty"`
	PerHour    int                `json:"requests_per_hour"` // Agents send fewer to a slow server.
}

// team runs every policy on a deployment.
func (o *ModelsOptions) team(d serving.Team) ([]ModelsScenario, []string, error) {
	aim := modelsObjectives
	aim.WarmUp = serving.TeamWarmUp
	runs := map[string]ModelsRun{}
	seeds := []uint64{o.Seed, o.Seed + 1, o.Seed + 100} // The scheduler's constants were chosen on low seeds only.
	for _, seed := range seeds[:min(o.Seeds, len(seeds))] {
		t, costs, err := d.Draw(seed, serving.TeamLength)
		if err != nil {
			return nil, nil, err
		}
		for name, serve := range map[string]serving.Policy{"": serving.Gpupool, lruSwapping: serving.LRU, staticPacking: serving.Static} { // order: each runs alone
			s := serve(t, d.GPUs, costs, aim)
			r, before := modelsRun(d.Name, t, d.GPUs, s), runs[name]
			r.Clients = &s.Clients
			worst := &ModelsGood{s.Clients.Good, map[string]float64{}, s.Clients.Requests}
			for kind, x := range s.Kinds { // order: a copy
				worst.GoodByKind[kind] = x.Good
			}
			if before.ModelsGood != nil {
				if before.Good < worst.Good {
					r = before
					worst.Good = before.Good
				}
				worst.PerHour = min(worst.PerHour, before.PerHour)
				for kind, good := range worst.GoodByKind { // order: each is compared alone
					worst.GoodByKind[kind] = min(good, before.GoodByKind[kind])
				}
			}
			r.ModelsGood = worst
			r.Seeds = append(slices.Clip(before.Seeds), ModelsSeed{
				Seed:       seed,
				GPUs:       d.GPUs,
				Attainment: s.Attainment,
				Good:       s.Clients.Good,
			})
			runs[name] = r
		}
	}
	ours := runs[""]
	delete(runs, "")
	return []ModelsScenario{{ModelsRun: ours, Baselines: runs, TargetGood: d.Target}}, []string{teamNote}, nil
}

func (r *ModelsResult) teamSection() htmlreport.Section {
	s := htmlreport.Section{Title: "Good requests of teams' workloads", Head: []string{"scenario", "models", "gpus", "gpupool", "its worst kind of model", lruSwapping, staticPacking, "requests/h"}}
	percent := htmlreport.Percent
	for _, x := range r.Scenarios {
		if x.ModelsGood == nil {
			continue
		}
		row := []string{x.Name, fmt.Sprint(x.Models), fmt.Sprint(x.GPUs), percent(x.Good), percent(slices.Min(slices.Collect(maps.Values(x.GoodByKind))))}
		for _, name := range []string{lruSwapping, staticPacking} {
			if b := x.Baselines[name]; b.PerHour > 0 {
				row = append(row, percent(b.Good))
			} else {
				row = append(row, "does not fit")
			}
		}
		s.Rows = append(s.Rows, append(row, fmt.Sprint(x.PerHour)))
	}
	return s
}
