package bench

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/published"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// summary aggregates a workload's runs, one per seed. rules are the published placement policies that serve as
// baselines, such as FGD (Fragmentation Gradient Descent). Results are in percent of the GPUs allocated.
func (w *packingWorkload) summary(rules []published.Rule, runs []packingRun) PackingWorkload {
	out := PackingWorkload{Name: w.name, Published: map[string]float64{}, Baselines: map[string]Spread{}}
	maps.Copy(out.Published, w.published)
	collect := func(runs []packingRun, value func(r *packingRun) float64) (all []float64, s Spread) {
		for i := range runs {
			all = append(all, value(&runs[i]))
		}
		return all, spread(all)
	}
	baselineRuns := runs[:min(len(runs), baselineSeeds)]
	for i, rule := range rules {
		_, out.Baselines[string(rule)] = collect(baselineRuns, func(r *packingRun) float64 { return r.rules[i] })
	}
	_, offered := collect(runs, func(r *packingRun) float64 { return float64(r.offered) })
	_, bound := collect(baselineRuns, func(r *packingRun) float64 { return r.bound })
	oursBySeed, ours := collect(runs, func(r *packingRun) float64 { return r.gpupool })
	for i := range oursBySeed {
		oursBySeed[i] = round4(oursBySeed[i])
	}
	out.TasksOffered = int(math.Round(offered.Mean))
	out.UpperBound = bound.Mean
	out.Gpupool = ours.Mean
	out.GpupoolSD = ours.SD
	out.GpupoolSeeds = oursBySeed
	if fgd, ok := w.published[policyFGD]; ok {
		out.MarginOverFGD = new(round4(ours.Mean - fgd))
	}
	return out
}

// spread returns the mean and standard deviation, rounded because further digits differ between machines.
func spread(xs []float64) Spread {
	mean, sd := stats.MeanSD(xs)
	return Spread{round4(mean), round4(sd)}
}

func round4(x float64) float64 { return math.Round(x*1e4) / 1e4 }

// setMargins sets the mean and minimum margins over the published results of FGD.
func (r *PackingResult) setMargins() {
	var margins []float64
	for _, w := range r.Workloads {
		if w.MarginOverFGD != nil {
			margins = append(margins, *w.MarginOverFGD)
		}
	}
	if len(margins) > 0 {
		r.MarginOverFGDMean = new(spread(margins).Mean)
		r.MarginOverFGDMin = new(slices.Min(margins))
	}
}

// packingNotes returns the method and caveats to print with the result.
func packingNotes(r *PackingResult, rules []published.Rule) []string {
	out := []string{
		"offered: every pod of the list once, in random order, " +
			"then pods drawn at random until the total request is 1.3 times the GPUs (a larger list is truncated); " +
			"no pod ends, and pods that do not fit are skipped",
		"the figures are GPU thousandths allocated, in percent of all hosts' GPUs; " +
			"CPU, memory and the GPU models that a pod names count, GPU memory does not: the lists have none. " +
			"Hosts without a GPU are left out",
		"gpupool: one pool, one tenant, parts of a GPU as shares, and any number of tasks on one GPU as in the published experiment, " +
			"where a pool sets a limit (4 by default)",
		"gpupool learns the demand from the tasks seen so far; fgd knows the whole list in advance, as published",
		fmt.Sprintf("the published rules as run here, and the bound, are means over the first %d seeds at most", baselineSeeds),
		"the upper bound holds for any rule that places every task that fits, even with knowledge of the future; it may not be achievable",
	}
	var unpublished []string
	for _, w := range r.Workloads {
		if _, ok := w.Published[policyFGD]; !ok {
			unpublished = append(unpublished, w.Name)
		}
	}
	if len(unpublished) > 0 {
		out = append(out, "no published figure for FGD: "+strings.Join(unpublished, ", "))
	}
	if len(rules) < len(published.Rules()) {
		out = append(out, "to run the other published policies, pass --rules all, or some of "+strings.Join(PackingRules(), ","))
	}
	return out
}

// Page renders the result without empty columns. If wide is set, it adds task counts and deviations.
func (r *PackingResult) Page(wide bool) htmlreport.Page {
	s := htmlreport.Section{Conclusions: []string{"above published FGD: nothing was published for these workloads"}}
	if r.MarginOverFGDMean != nil {
		worst := slices.IndexFunc(r.Workloads, func(w PackingWorkload) bool {
			return w.MarginOverFGD != nil && *w.MarginOverFGD == *r.MarginOverFGDMin
		})
		s.Conclusions[0] = fmt.Sprintf("above published FGD: %+.2f points in the mean, %+.2f at the least (%s)",
			*r.MarginOverFGDMean, *r.MarginOverFGDMin, r.Workloads[worst].Name)
	}
	for _, w := range r.Workloads {
		publishedFGD, margin := "", ""
		if w.MarginOverFGD != nil {
			publishedFGD, margin = fmt.Sprintf("%.2f", w.Published[policyFGD]), fmt.Sprintf("%+.2f", *w.MarginOverFGD)
		}
		fgd, ranFGD := w.Baselines[string(published.FGD)] // every workload runs the same rules
		other := bestOtherBaseline(w.Baselines)
		s.AddRow(
			htmlreport.Col("workload", "%s", w.Name),
			htmlreport.Col("tasks offered", "%d", w.TasksOffered).If(wide),
			htmlreport.Col("published FGD", "%s", publishedFGD).If(r.MarginOverFGDMean != nil),
			htmlreport.Col("our FGD", "%.2f", fgd.Mean).If(ranFGD),
			htmlreport.Col("best other", "%s", other).If(other != ""),
			htmlreport.Col("gpupool", "%.2f", w.Gpupool),
			htmlreport.Col("sd", "%.2f", w.GpupoolSD).If(wide),
			htmlreport.Col("upper bound", "%.2f", w.UpperBound),
			htmlreport.Col("above published FGD", "%s", margin).If(r.MarginOverFGDMean != nil),
		)
	}
	return htmlreport.Page{
		Title:    fmt.Sprintf("Percent allocated of %d GPUs on %d hosts, mean of %d seeds", r.GPUs, r.Hosts, r.Seeds),
		Sections: []htmlreport.Section{s},
		Notes:    r.Notes,
	}
}

// bestOtherBaseline formats the best baseline other than FGD.
func bestOtherBaseline(m map[string]Spread) (out string) {
	best := math.Inf(-1)
	for _, rule := range published.Rules() {
		if x, ok := m[string(rule)]; ok && rule != published.FGD && x.Mean > best {
			best, out = x.Mean, fmt.Sprintf("%.2f (%s)", x.Mean, rule)
		}
	}
	return out
}
