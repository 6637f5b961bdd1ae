package loadtest

import (
	"fmt"
	"strings"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// String is the trial as one line.
func (t Trial) String() string {
	return fmt.Sprintf("%s requests/s: %s after %d requests (p99 TTFT %.0f ms, p99 TPOT %.1f ms)",
		formatRate(t.QPS), t.outcome(), t.Queries, t.TTFTMS, t.TPOTMS)
}

func (t Trial) outcome() string {
	switch {
	case t.Passed:
		return "passed"
	case t.Failed > 0:
		return "errors"
	}
	return "too slow"
}

func formatRate(perS float64) string {
	if perS >= 100 {
		return fmt.Sprintf("%.0f", perS)
	}
	return fmt.Sprintf("%.3g", perS)
}

// Page shows the result as tables and plots.
func (r *ModelResult) Page(bool) htmlreport.Page {
	p := htmlreport.Page{Title: fmt.Sprintf("Load test of model %s, %s", r.Model, r.Scenario)}
	if len(r.Trials) > 0 {
		search := htmlreport.Section{Title: "Search", Head: []string{"requests/s", "requests", "p99 TTFT", "p99 TPOT", "result"}}
		for _, t := range r.Trials {
			search.AddTextRow(
				formatRate(t.QPS),
				fmt.Sprint(t.Queries),
				formatMillis(t.TTFTMS),
				formatMillis(t.TPOTMS),
				t.outcome(),
			)
		}
		p.Add(search)
		p.Intro = []string{"No rate met the limits. The run below is at the lowest rate that was tried."}
		if r.PeakQPS > 0 {
			p.Intro = []string{fmt.Sprintf("The highest rate that met the limits is %s requests/s. The run below is at that rate.",
				formatRate(r.PeakQPS))}
		}
	}
	load := []string{"concurrent requests", fmt.Sprint(r.Clients)}
	if r.Scenario == Server { // This scenario has Poisson arrivals at a set rate.
		load = []string{"target requests/s", formatRate(r.QPS)}
	}
	p.Add(htmlreport.Section{
		Title: "Throughput",
		Head:  []string{"", "value"},
		Rows: [][]string{
			load,
			{"completed requests/s", formatRate(r.CompletedPerS)},
			{"output tokens/s", formatRate(r.TokensPerS)},
			{"requests", fmt.Sprint(r.Queries)},
			{"good", fmt.Sprint(r.Good)},
			{"failed", fmt.Sprint(r.Failed)},
			{"time", fmt.Sprintf("%.1f s", r.DurationS)},
			{"mean prompt tokens", fmt.Sprintf("%.0f", r.PromptTokens)},
			{"mean output tokens", fmt.Sprintf("%.0f", r.OutputTokens)},
			{"TTFT of the warm-up request", formatMillis(r.WarmUpMS)},
		},
	}, r.latencySection())
	p.Notes = r.Verdict.notes(r.FirstError)
	return p
}

func (r *ModelResult) latencySection() htmlreport.Section {
	row := func(name string, l Latency, limit float64, late int) []string {
		cells := []string{name, formatMillis(l.Mean), formatMillis(l.P50), formatMillis(l.P90), formatMillis(l.P99), formatMillis(l.Max), "", ""}
		// The last two columns, "limit" and "over limit", stay empty for a metric without a limit.
		if limit > 0 {
			cells[6], cells[7] = formatMillis(limit), fmt.Sprint(late)
		}
		return cells
	}
	return htmlreport.Section{
		Title: "Latency",
		Head:  strings.Split(",mean,p50,p90,p99,max,limit,over limit", ","),
		Rows: [][]string{
			row("TTFT", r.TTFT, r.TTFTLimitMS, r.LateTTFT),
			row("TPOT", r.TPOT, r.TPOTLimitMS, r.LateTPOT),
			row("response", r.Latency, 0, 0),
		},
		Plot: &htmlreport.Plot{
			X:      "percentile",
			Y:      "milliseconds",
			Curves: []htmlreport.Curve{r.TTFT.curve("TTFT"), r.TPOT.curve("TPOT")},
		},
		Conclusions: []string{r.Verdict.String()},
		Definitions: "TTFT: time to first token. TPOT: time per output token after the first, averaged over one response.",
	}
}
