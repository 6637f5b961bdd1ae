package modelplan

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/slo"
	"github.com/gpupool/gpupool/internal/site/hostmem"
)

const assumptions = slo.Definition + ` The limits are each model's first_token and next_token: 10 s and 100 ms by default.
This is a simulation with the real scheduler, and has not been checked on a real GPU. Step times are extrapolated from published H800 profiles by each model's size and the GPU's data sheet. Unless measured or given, starts, sleeps, wakes and reloads take vLLM's published times. Reloads need vLLM 0.36.
The server is already running: an hour of warm-up, which repeats the start of the log, does not count.
Every request streams and computes its whole prompt, so agents and long conversations will do better. Fine-tunes do not share engines.
Static placement keeps every model awake, packed as tightly as memory and load allow, whatever its memory flags. Dedicated placement gives each copy its own GPUs. Both run the copies that the load needs, however many a model may have.`

func (p *Plan) addSummaryf(format string, args ...any) {
	p.Summary = append(p.Summary, fmt.Sprintf(format, args...))
}

// summarize writes the summary and the per-model results. It compares two placements: pooled (gpupool, where idle
// models sleep) and static (all models stay awake). The goal is that 95 % of the requests are good, meaning answered
// within their SLOs. A placement's run is nil if it does not reach that goal.
func (p *planner) summarize() {
	pooledRun, staticRun := p.Placements[pooled], p.Placements[static]
	caveats, needed := p.Summary, p.mostGPUs+1
	p.Summary = nil // The answer comes first.
	if pooledRun != nil {
		needed = pooledRun.GPUs
		p.addSummaryf("gpupool needs %s, and the hosts have %d.", gpuCount(needed), p.gpus)
	}
	switch {
	case pooledRun == nil:
		p.addSummaryf("gpupool saves nothing here: it reaches 95 %% good requests on no number of GPUs. " +
			"Give the slow models more replicas, a larger tensor-parallel size or looser SLOs.")
	case staticRun == nil:
		p.addSummaryf("Static placement misses the goal on any number.")
	case pooledRun.GPUs >= staticRun.GPUs:
		p.addSummaryf("gpupool saves nothing here: static placement needs as few GPUs (%d against %d).", staticRun.GPUs, pooledRun.GPUs)
	default:
		p.addSummaryf("gpupool saves %d of the %d GPUs that static placement needs.", staticRun.GPUs-pooledRun.GPUs, staticRun.GPUs)
	}
	p.Summary = append(p.Summary, caveats...)
	p.adviseOnContexts(needed)
	p.advise(needed)

	// Describe gpupool's smallest run that meets the goal or, if there is none, its run on all hosts.
	score := cmp.Or(pooledRun, p.AllHostsRun).score
	p.HostMiB = hostmem.LimitFor(score.HostMiB)
	if !p.costs.GPU.Unified {
		p.addSummaryf("Host memory needed: %s on the fullest host; %s in all keeps every model in RAM. "+
			"Both include the margin that stays free under a memory limit.", cost.GiB(p.HostMiB), cost.GiB(hostmem.LimitFor(p.asleepMiB)))
	}
	var poorlyServed []string
	for i, m := range p.Models {
		served := score.ByModel[m.Name]
		p.Models[i].Summary = served
		if served.Requests > 0 && served.Good < 0.9 {
			poorlyServed = append(poorlyServed, m.Name)
		}
	}
	if poorlyServed != nil {
		p.addSummaryf("These models get under 90 %% good requests: %q.", poorlyServed)
	}
}

// Page shows the placements and the models. Only the wide form has the gaps and total times.
func (p *Plan) Page(wide bool) htmlreport.Page {
	page := htmlreport.Page{Title: "GPUs for 95 % good requests", Intro: p.Summary, Notes: p.Assumptions}
	if p.AllHostsRun == nil { // A model does not fit, so there are no runs to show.
		return page
	}

	placements := htmlreport.Section{Head: append([]string{"placement", "gpus"}, slo.Columns()...)}
	for _, name := range []string{pooled, static, dedicated} {
		row := []string{name, "misses the goal", "", "", "", "", ""}
		if r := p.Placements[name]; r != nil {
			row = r.row(name)
			if p.GPUs[name] == nil { // The placement reached the goal only with extra hosts.
				row[1] += " (more hosts)"
			}
		}
		placements.AddTextRow(row...)
	}
	placements.AddTextRow(p.AllHostsRun.row("gpupool, all hosts")...)

	models := htmlreport.Section{Title: "With gpupool", Head: append([]string{"model", "weights", "gpus", "requests"}, slo.Columns()...)}
	for _, m := range p.Models {
		models.AddTextRow(append([]string{m.Name, cost.GiB(m.WeightsMiB), fmt.Sprint(m.GPUs), fmt.Sprint(m.Requests)},
			m.Cells()...)...)
	}
	page.Sections = []htmlreport.Section{placements, models}
	for i := 0; !wide && i < len(page.Sections); i++ {
		s := &page.Sections[i]
		s.Head = s.Head[:len(s.Head)-2]
		for j, row := range s.Rows {
			s.Rows[j] = row[:len(s.Head)]
		}
	}
	if slices.ContainsFunc(p.Alternatives, func(a Alternative) bool { return a.Change == contextChange }) {
		page.Sections = append(page.Sections, p.contextsSection())
	}
	return page
}

func (r *Run) row(name string) []string {
	return append([]string{name, fmt.Sprint(r.GPUs)}, r.Cells()...)
}
