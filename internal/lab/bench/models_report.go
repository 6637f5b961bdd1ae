package bench

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// modelsNotes returns the method and assumptions to print with the result. A "sleeper" is an engine whose weights are
// offloaded to host memory, and its "residue" is the GPU memory that it still holds.
func modelsNotes() []string {
	return []string{
		"attainment is Aegaeon's measure: the share of the time from a request to its last token in which tokens arrive before the " +
			"client has read all earlier ones. SLO: TTFT 10 s unless the name says 3s, inter-token latency 100 ms; goal 90 %",
		"engines are simulated from published H800 step times, not run. " +
			"Awake engines share their GPU's compute equally, at a cost of 10 %; sleeps and wakes share its PCIe link",
		"gpupool, lru and static_packing run on the same simulated workers and pay every cost: " +
			"1.75 GiB of residue for each sleeper (2.75 with tensor parallel), 2 GiB of workspace, " +
			"4 GiB of host memory for each process, cold starts of 48 s + 1.18 s for each GiB, first sleeps of 0.4 s for each GiB, " +
			"one disk a host for starts and reloads, at 0.447 s for each GiB, " +
			"a KV cache that limits the batch, chunked prefill, and after a sleep a second prefill of what host memory has not kept",
		"published (Aegaeon's policy) and between_requests pay only for switches: " +
			"they reuse one engine on each GPU and wake any model anywhere, which stock engines cannot do. " +
			"Three in eight of Aegaeon's GPUs do prefill; in the active scenarios those are not counted",
		"in the active, switch, no-pause, market and night scenarios, hosts have 2 TiB for eight GPUs, and engines are started and their pauses checked before the first request",
		"the bound is for every token on time. It assumes that a swap takes no time, and that all overlapping requests of a model share each step. " +
			"At 90 % attainment a policy can come below it. For good requests the longest 5 % of the answers are left out",
		"the saving is over dedicated GPUs for the replicas that the load needs (gpu_for_each); a model that is busy all day saves nothing",
	}
}

// Page shows the scenarios, each with its baselines. "gap p99" is the p99 inter-token latency, and "switches" counts
// model swaps.
func (r *ModelsResult) Page(bool) htmlreport.Page {
	p := htmlreport.Page{Title: "Many language models on few GPUs", Notes: r.Notes}
	if r.Warning != "" {
		p.Intro = []string{r.Warning}
	}
	s := htmlreport.Section{Head: []string{"scenario", "policy", "gpus", "saving", "attainment", "TTFT p50", "TTFT p99", "gap p99", "switches"}}
	for _, x := range r.Scenarios {
		if x.ModelsGoodput != nil || x.SelectorRules != nil { // These have their own sections.
			continue
		}
		add := func(name, policy string, r ModelsRun) {
			ttft := fmt.Sprintf("%.1f s", r.TTFTP99)
			if r.TTFTP95 > 0 {
				ttft += fmt.Sprintf(" (p95 %.1f s)", r.TTFTP95)
			}
			if r.Failed > 0 {
				policy += fmt.Sprintf(" (%d failed)", r.Failed)
			}
			s.AddTextRow(name, policy, fmt.Sprint(r.GPUs), htmlreport.Percent(r.Saving), htmlreport.Percent(r.Attainment),
				fmt.Sprintf("%.2f s", r.TTFTP50), ttft, fmt.Sprintf("%.0f ms", 1000*r.ITLP99), fmt.Sprint(r.Switches))
		}
		add(x.Name, "gpupool", x.ModelsRun)
		for _, name := range slices.Sorted(maps.Keys(x.Baselines)) {
			add("", name, x.Baselines[name])
		}
	}
	if good := r.goodRequestsSection(); len(good.Rows) > 0 {
		s.Title = "90 % attainment"
		p.Add(good)
	}
	p.Sections = append(p.Sections, s, r.teamSection(), r.labSection(), r.selectorSection())
	p.Sections = slices.DeleteFunc(p.Sections, func(s htmlreport.Section) bool { return len(s.Rows) == 0 })
	return p
}

// goodRequestsSection tabulates the GPUs that each policy needs for 95 % good requests: those answered in full within
// the latency SLOs.
func (r *ModelsResult) goodRequestsSection() htmlreport.Section {
	s := htmlreport.Section{
		Title:       "95 % good requests",
		Head:        append([]string{"scenario", "policy", "gpus", "nodes", "starts/h", "from minute 0", "worst kind"}, slo.Columns()...),
		Conclusions: []string{slo.Definition},
	}
	add := func(name, policy string, r ModelsRun) {
		cells := make([]string, 4+len(slo.Columns()))
		if r.ClientLatency != nil {
			cells = append([]string{
				fmt.Sprintf("%.1f", r.MeanNodesHeld), fmt.Sprintf("%.0f", r.StartsPerHour), htmlreport.Percent(r.GoodFromStart), htmlreport.Percent(r.WorstKindGood),
			}, r.ClientLatency.Cells()...)
		}
		s.AddTextRow(append([]string{name, policy, fmt.Sprint(r.GPUsForGoodput)}, cells...)...)
	}
	for _, x := range r.Scenarios {
		if x.GPUsForGoodput == 0 { // The scenario was not sized for this goal.
			continue
		}
		add(x.Name, "gpupool", x.ModelsRun)
		for _, name := range []string{keyLRU, keyStaticPacking, keyBound} {
			add("", name, x.Baselines[name])
		}
		if x.RecomputedHistory > 0 {
			s.Conclusions = append(s.Conclusions, fmt.Sprintf("In %s, %.0f %% of the history was computed again (lru: %.0f %%).",
				x.Name, 100*x.RecomputedHistory, 100*x.Baselines[keyLRU].RecomputedHistory))
		}
	}
	return s
}
