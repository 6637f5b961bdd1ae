package htmlreport

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// Plot is a step chart: each curve keeps its value until its next point. The Y axis starts at zero.
type Plot struct {
	X, Y   string // axis labels
	Scale  Scale  // of the X axis
	Curves []Curve
}

// Scale is the kind of a plot's X values.
type Scale int

// The scales of an X axis.
const (
	Linear     Scale = iota
	UnixTime         // seconds since 1970, labelled in UTC
	LogSeconds       // durations on a logarithmic axis; anything below one second is drawn at one second
)

// Curve is one line of a plot. Its index in Plot.Curves selects its style, so every plot lists the baseline first.
type Curve struct {
	Name   string
	Points []Point
}

// Point is a point of a curve.
type Point struct{ X, Y float64 }

// The plotting area in the view box of page.html. The legend is to its right.
const left, right, top, bottom = 80, 800, 10, 290

// Drawing is a plot in SVG coordinates. The template writes the elements, and so escapes every label.
type Drawing struct {
	XTicks, YTicks []tick
	Lines          []line
}

type tick struct {
	At    float64
	Label string
}

type line struct {
	Name, Path, Colour, Dashes string
	LegendY                    int
}

// Draw lays the plot out.
func (p *Plot) Draw() (Drawing, error) {
	low, high := math.Inf(1), math.Inf(-1) // the range of X
	peak := 0.0                            // the largest Y
	for _, c := range p.Curves {
		for _, at := range c.Points {
			if math.IsNaN(at.X+at.Y) || math.IsInf(at.X+at.Y, 0) {
				return Drawing{}, fmt.Errorf("cannot plot %s: expected finite values, got (%g, %g)", c.Name, at.X, at.Y)
			}
			low = min(low, at.X)
			high = max(high, at.X)
			peak = max(peak, at.Y)
		}
	}
	if low > high { // There are no points.
		low, high = 0, 1
	}
	if peak == 0 {
		peak = 1
	}
	var d Drawing
	x := d.setXAxis(p.Scale, low, high)
	step := roundStep(peak)
	peak = step * math.Ceil(peak/step)
	y := func(v float64) float64 { return interpolate(v/peak, bottom, top) }
	d.YTicks = ticks(0, peak, step, y, formatNumber)

	// Okabe and Ito's palette, with dashes so that the lines also differ without colour.
	colours := []string{"#d55e00", "#0072b2", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000"}
	dashes := []string{"none", "8 3", "2 3", "8 3 2 3", "14 4"}
	for i, c := range p.Curves {
		var path strings.Builder
		for k, at := range c.Points {
			if k == 0 {
				fmt.Fprintf(&path, "M%g %g", x(at.X), y(at.Y))
			}
			fmt.Fprintf(&path, "H%gV%g", x(at.X), y(at.Y))
		}
		d.Lines = append(d.Lines, line{c.Name, path.String(), colours[i%len(colours)], dashes[i%len(dashes)], top + 10 + 22*i})
	}
	return d, nil
}

// setXAxis chooses the ticks for values from low to high, and returns the mapping of a value to its coordinate.
func (d *Drawing) setXAxis(scale Scale, low, high float64) func(float64) float64 {
	const hour, day = 3600, 86400
	if high == low {
		high++
	}
	x := func(v float64) float64 { return interpolate((v-low)/(high-low), left, right) }
	switch scale {
	case Linear:
		d.XTicks = ticks(low, high, roundStep(high-low), x, formatNumber)
	case UnixTime:
		// Use the shortest step that divides the range into at most seven parts.
		step := day * math.Ceil((high-low)/day/7)
		layout := time.DateOnly
		for _, shorter := range []float64{12 * hour, 6 * hour, 3 * hour, hour, 900, 300, 60} {
			if high-low <= 7*shorter {
				step, layout = shorter, "2 Jan 15:04"
			}
		}
		d.XTicks = ticks(low, high, step, x, func(v float64) string { return time.Unix(int64(v), 0).UTC().Format(layout) })
	case LogSeconds:
		high = max(high, 60)
		x = func(v float64) float64 { return interpolate(math.Log(max(v, 1))/math.Log(high), left, right) }
		for _, t := range []tick{{1, "1 s"}, {10, "10 s"}, {60, "1 min"}, {600, "10 min"}, {hour, "1 h"}, {6 * hour, "6 h"}, {day, "1 d"}, {7 * day, "7 d"}, {30 * day, "30 d"}} {
			if t.At <= high {
				d.XTicks = append(d.XTicks, tick{x(t.At), t.Label})
			}
		}
	}
	return x
}

// ticks returns a tick for each multiple of step from low to high.
func ticks(low, high, step float64, position func(float64) float64, label func(float64) string) (out []tick) {
	// The small tolerances keep rounding errors from dropping a tick at exactly high.
	first := math.Ceil(low / step)
	for i := range int(high/step-first+1e-9) + 1 {
		if v := (first + float64(i)) * step; v <= high+step/1e6 {
			out = append(out, tick{position(v), label(v)})
		}
	}
	return out
}

// roundStep returns 1, 2 or 5 times a power of ten that divides span into at most eight parts.
func roundStep(span float64) float64 {
	unit := math.Pow(10, math.Floor(math.Log10(span/8)))
	for _, n := range []float64{1, 2, 5} {
		if span <= 8*n*unit {
			return n * unit
		}
	}
	return 10 * unit
}

// interpolate returns the coordinate at a fraction of the way between two others, to one decimal.
func interpolate(fraction, from, to float64) float64 {
	return math.Round(10*(from+fraction*(to-from))) / 10
}

// formatNumber uses single precision, which hides rounding errors such as that of 3 × 0.1.
func formatNumber(v float64) string { return strconv.FormatFloat(v, 'f', -1, 32) }
