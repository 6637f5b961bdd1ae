package sim

import (
	"fmt"
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// Page renders a result of Compare. It ignores its argument, which asks for the wide form of a report.
func (c *Comparison) Page(bool) htmlreport.Page {
	p := htmlreport.Page{Title: c.Trace + " on " + c.Cluster, Notes: c.Notes}
	if c.Synthetic != "" {
		p.Intro = append(p.Intro, "synthetic: "+c.Synthetic)
	}
	p.Sections = []htmlreport.Section{
		{Head: []string{"", "static", "pooled"}, Rows: c.rows(),
			Conclusions: []string{c.Savings.String(), fmt.Sprintf("%s of virtual time in %.1f s, %.0f decisions per second",
				Seconds(c.VirtualS), c.WallS, c.DecisionsPerS)},
			Definitions: "Static: whole GPUs, exclusive, rounded up, for a task's whole life. " +
				"Pooled: the smallest slice or share that fits. Wait: from submission to placement. Start-up: from placement to running. " +
				"Idle: held GPU time that the requests did not ask for. TTL, back-pressure and limits are off."},
		{Title: "GPUs in use over time", Plot: c.timeSeriesPlot("GPUs in use", c.static.InUse, c.pooled.InUse)},
		{Title: "Queue length over time", Plot: c.timeSeriesPlot("queued tasks", c.static.QueueLength, c.pooled.QueueLength)},
		{Title: "Distribution of queue wait", Plot: WaitsPlot(WaitCurve("static", c.static.Waits), WaitCurve("pooled", c.pooled.Waits))},
	}
	return p
}

// rows returns the table of static and pooled figures.
func (c *Comparison) rows() (out [][]string) {
	static, pooled := &c.Static, &c.Pooled
	add := func(name, format string, x, y any) {
		out = append(out, []string{name, fmt.Sprintf(format, x), fmt.Sprintf(format, y)})
	}
	addNonZero := func(name string, x, y int) {
		if x+y > 0 {
			add(name, "%d", x, y)
		}
	}
	seconds := func(name string, x, y float64) { add(name, "%s", Seconds(x), Seconds(y)) }
	add("tasks", "%d", static.Tasks, pooled.Tasks)
	add("finished", "%d", static.Finished, pooled.Finished)
	addNonZero("rejected", static.Rejected, pooled.Rejected)
	addNonZero("expired", static.Expired, pooled.Expired)
	addNonZero("failed", static.Failed, pooled.Failed)
	addNonZero("still waiting", static.Waiting, pooled.Waiting)
	addNonZero("still running", static.Running, pooled.Running)
	addNonZero("preemptions", static.Preemptions, pooled.Preemptions)
	addNonZero("resizes", static.Resizes, pooled.Resizes)
	add("GPUs in the cluster", "%d", static.GPUs, pooled.GPUs)
	add("GPUs in use, peak", "%d", static.GPUsPeak, pooled.GPUsPeak)
	add("GPUs in use, mean", "%.1f", static.GPUsMean, pooled.GPUsMean)
	add("GPU hours held", "%.0f", static.HoursHeld, pooled.HoursHeld)
	add("GPU hours used by requests", "%.0f", static.HoursUsed, pooled.HoursUsed)
	add("idle share of held", "%.1f %%", 100*static.IdleFraction, 100*pooled.IdleFraction)
	seconds("wait, mean", static.WaitMean, pooled.WaitMean)
	seconds("wait, median", static.WaitP50, pooled.WaitP50)
	seconds("wait, 95th percentile", static.WaitP95, pooled.WaitP95)
	seconds("wait, 99th percentile", static.WaitP99, pooled.WaitP99)
	seconds("start-up, mean", static.StartupMean, pooled.StartupMean)
	seconds("submission to end, mean", static.JCTMean, pooled.JCTMean)
	return out
}

// Seconds formats a duration in a unit that suits its size.
func Seconds(s float64) string {
	switch {
	case s == 0:
		return "0 s"
	case s < 10:
		return fmt.Sprintf("%.2g s", s)
	case s < 600:
		return fmt.Sprintf("%.0f s", s)
	case s < 5400:
		return fmt.Sprintf("%.0f min", s/60)
	}
	d := time.Duration(math.Round(s)) * time.Second
	if d < 48*time.Hour {
		return fmt.Sprintf("%dh%02dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd%02dh", int(d.Hours())/24, int(d.Hours())%24)
}

func (c *Comparison) timeSeriesPlot(yLabel string, static, pooled []Point) *htmlreport.Plot {
	unit, name := 24*time.Hour, "days"
	if c.VirtualS < 3*86400 {
		unit, name = time.Hour, "hours"
	}
	total := work.Seconds(c.VirtualS)
	curve := func(ps []Point) (out []htmlreport.Point) {
		for _, p := range downsample(ps, total, 600) {
			out = append(out, htmlreport.Point{X: float64(p.At) / float64(unit), Y: p.Value})
		}
		if n := len(out); n > 0 { // Extend the last step to the end of the plot.
			out = append(out, htmlreport.Point{X: float64(total) / float64(unit), Y: out[n-1].Y})
		}
		return out
	}
	return &htmlreport.Plot{
		X:      name,
		Y:      yLabel,
		Curves: []htmlreport.Curve{{Name: "static", Points: curve(static)}, {Name: "pooled", Points: curve(pooled)}},
	}
}

// WaitsPlot plots curves made by WaitCurve.
func WaitsPlot(curves ...htmlreport.Curve) *htmlreport.Plot {
	return &htmlreport.Plot{X: "queue wait", Y: "cumulative fraction of tasks", Scale: htmlreport.LogSeconds, Curves: curves}
}

// WaitCurve is the cumulative distribution of sorted waits, in seconds.
func WaitCurve(name string, sorted []float64) htmlreport.Curve {
	const n = 200 // quantiles
	c := htmlreport.Curve{Name: name}
	for k := range n + 1 {
		q := float64(k) / n
		c.Points = append(c.Points, htmlreport.Point{X: stats.Quantile(sorted, q), Y: q})
	}
	return c
}

// downsample reduces a series to n time buckets. It keeps each bucket's maximum, so that no peak is lost.
func downsample(ps []Point, total time.Duration, n int) []Point {
	if len(ps) <= n || total <= 0 {
		return ps
	}
	out := make([]Point, 0, n+1)
	value := ps[0].Value
	next := 0
	width := total / time.Duration(n) // Divide first, because total * n can overflow.
	for i := range n {
		from := width * time.Duration(i)
		to := from + width
		peak := value
		for next < len(ps) && ps[next].At < to {
			value = ps[next].Value
			peak = max(peak, value)
			next++
		}
		out = append(out, Point{from, peak})
	}
	return append(out, Point{total, ps[len(ps)-1].Value})
}
