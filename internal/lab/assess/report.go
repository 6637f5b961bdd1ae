package assess

import (
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// Page renders the assessment.
func (x *Result) Page(bool) htmlreport.Page {
	p := htmlreport.Page{
		Title:    "GPU utilisation and required capacity",
		Intro:    append([]string{x.scope()}, x.summary()...),
		Notes:    x.Notes,
		Sections: []htmlreport.Section{x.capacityTable(), x.overTime(), x.hourTable()},
	}
	if len(x.Namespaces) > 0 && x.HoldersKnown {
		p.Sections = append(p.Sections, x.namespaceTable())
	}
	if len(x.LongestIdle) > 0 {
		p.Sections = append(p.Sections, x.longestTable())
	}
	p.Sections = append(p.Sections, x.utilisationTable(), x.modelTable())
	return p
}

// overTime plots allocated against required GPUs.
func (x *Result) overTime() htmlreport.Section {
	var held []htmlreport.Point
	for i, n := range x.held {
		if at := x.history.at(i); i == 0 || n != x.held[i-1] {
			held = append(held, htmlreport.Point{X: float64(at.Unix()), Y: float64(n)})
		}
	}
	held = append(held, htmlreport.Point{X: float64(x.To.Unix()), Y: held[len(held)-1].Y})
	horizontalLine := func(gpus int) []htmlreport.Point {
		return []htmlreport.Point{{X: float64(x.From.Unix()), Y: float64(gpus)}, {X: float64(x.To.Unix()), Y: float64(gpus)}}
	}
	optimistic, conservative := x.RequiredGPUs()
	return htmlreport.Section{Title: "Allocated and required GPUs over time", Plot: &htmlreport.Plot{
		X:     "UTC",
		Y:     "GPUs",
		Scale: htmlreport.UnixTime,
		Curves: []htmlreport.Curve{
			{Name: "held", Points: held},
			{Name: "required", Points: horizontalLine(optimistic)},
			{Name: "required, conservative", Points: horizontalLine(conservative)},
		},
	}}
}
