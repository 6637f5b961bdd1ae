package assess

import (
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// Page renders the assessment.
func (res *Result) Page(bool) htmlreport.Page {
	p := htmlreport.Page{
		Title:    "GPU utilisation and required capacity",
		Intro:    append([]string{res.scope()}, res.summary()...),
		Notes:    res.Notes,
		Sections: []htmlreport.Section{res.capacityTable(), res.overTime(), res.hourTable()},
	}
	if len(res.Namespaces) > 0 && res.HoldersKnown {
		p.Add(res.namespaceTable())
	}
	if len(res.LongestIdle) > 0 {
		p.Add(res.longestTable())
	}
	p.Add(res.utilisationTable(), res.modelTable())
	return p
}

// overTime plots allocated against required GPUs.
func (res *Result) overTime() htmlreport.Section {
	var held []htmlreport.Point
	for i, n := range res.held {
		if at := res.history.at(i); i == 0 || n != res.held[i-1] {
			held = append(held, htmlreport.Point{X: float64(at.Unix()), Y: float64(n)})
		}
	}
	held = append(held, htmlreport.Point{X: float64(res.To.Unix()), Y: held[len(held)-1].Y})
	horizontalLine := func(gpus int) []htmlreport.Point {
		return []htmlreport.Point{{X: float64(res.From.Unix()), Y: float64(gpus)}, {X: float64(res.To.Unix()), Y: float64(gpus)}}
	}
	optimistic, conservative := res.RequiredGPUs()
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
