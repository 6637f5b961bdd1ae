package loadtest

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// Passed reports whether the run is valid and, in a soak test, memory stayed flat.
func (r *Result) Passed() bool { return r.Verdict.Valid && (r.Soak == nil || r.Soak.Flat) }

// Page shows the result as tables and plots.
func (r *Result) Page(bool) htmlreport.Page {
	p := htmlreport.Page{
		Title:    fmt.Sprintf("Load test, %s", r.Scenario),
		Intro:    []string{"Latency is the time until a submission is acknowledged, and so durable."},
		Sections: []htmlreport.Section{r.latencySection()},
	}
	verdict := r.Verdict.String()
	if s := r.Soak; s != nil {
		p.Add(s.section())
		trend := "flat"
		if !s.Flat {
			trend = "not flat"
		}
		verdict += fmt.Sprintf("; memory is %s: %+.1f %% from the second quarter to the last", trend, 100*s.Growth)
	}
	p.Sections[len(p.Sections)-1].Conclusions = []string{verdict}
	p.Notes = r.Verdict.notes(r.FirstError)
	if r.Scaled > 0 {
		p.Notes = append(p.Notes, fmt.Sprintf("%d shapes were scaled down to fit the pool", r.Scaled))
	}
	return p
}

func (v Verdict) notes(firstError string) (notes []string) {
	if v.Valid && !v.FullLength {
		notes = append(notes, "shorter than MLPerf's rules ask (10 min; offline 24,576 samples): compare it only with other runs of this command")
	}
	if firstError != "" {
		notes = append(notes, "first error: "+firstError)
	}
	return notes
}

func formatMillis(ms float64) string { return fmt.Sprintf("%.2f ms", ms) }

func (l Latency) curve(name string) htmlreport.Curve {
	return htmlreport.Curve{Name: name, Points: []htmlreport.Point{
		{X: 50, Y: l.P50}, {X: 90, Y: l.P90}, {X: 95, Y: l.P95}, {X: 97, Y: l.P97}, {X: 99, Y: l.P99}, {X: 99.9, Y: l.P999}}}
}

func (r *Result) latencySection() htmlreport.Section {
	l, ms := r.Latency, formatMillis
	s := htmlreport.Section{
		Head: []string{"", "value"},
		Rows: [][]string{
			{"acknowledged per second", fmt.Sprintf("%.0f", r.AckedPerS)},
			{"acknowledged", fmt.Sprint(r.Acked)}, {"refused", fmt.Sprint(r.Refused)}, {"not answered", fmt.Sprint(r.Failed)},
			{"queries", fmt.Sprint(r.Queries)}, {"time", fmt.Sprintf("%.1f s", r.DurationS)},
			{"mean", ms(l.Mean)}, {"p50", ms(l.P50)}, {"p90", ms(l.P90)}, {"p95", ms(l.P95)}, {"p97", ms(l.P97)}, {"p99", ms(l.P99)}, {"p99.9", ms(l.P999)}, {"max", ms(l.Max)},
		},
		Plot: &htmlreport.Plot{X: "percentile", Y: "milliseconds", Curves: []htmlreport.Curve{l.curve("latency")}},
	}
	if r.EstimateMS > 0 {
		s.AddTextRow("early stopping estimate", ms(r.EstimateMS))
	}
	if r.QPS > 0 {
		s.AddTextRow("over the bound of "+ms(r.BoundMS), fmt.Sprint(r.Late))
	}
	return s
}

func (s *Soak) section() htmlreport.Section {
	section := htmlreport.Section{
		Title: fmt.Sprintf("Memory of the server over %d tasks", s.Tasks),
		Head:  []string{"tasks", "time", "resident"},
	}
	curve := htmlreport.Curve{Name: "resident memory"}
	for _, x := range s.Points {
		section.AddTextRow(
			fmt.Sprint(x.Tasks),
			fmt.Sprintf("%.0f s", x.ElapsedS),
			fmt.Sprintf("%.0f MiB", x.RSSMiB),
		)
		curve.Points = append(curve.Points, htmlreport.Point{X: float64(x.Tasks), Y: x.RSSMiB})
	}
	section.Plot = &htmlreport.Plot{X: "tasks", Y: "MiB", Curves: []htmlreport.Curve{curve}}
	return section
}
