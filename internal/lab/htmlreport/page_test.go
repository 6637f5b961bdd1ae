package htmlreport_test

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// everything returns a page that uses every feature, with HTML in its text.
func everything(last float64) htmlreport.Page {
	return htmlreport.Page{Title: "of <script>", Intro: []string{"a & b"}, Notes: []string{"1 < 2"}, Sections: []htmlreport.Section{
		{Title: `GPUs "over" time`, Plot: &htmlreport.Plot{X: "x", Y: "y", Curves: []htmlreport.Curve{{Name: "static <b>", Points: []htmlreport.Point{{X: 0, Y: 0}, {X: 1, Y: last}}}}}},
		{Head: []string{"a"}, Rows: [][]string{{"2 < 3"}}, Conclusions: []string{"so <i>"}, Definitions: "a: <u>"},
	}}
}

// A page must be well formed and self-contained, and must escape its text.
func TestPage(t *testing.T) {
	p := everything(2)
	var b strings.Builder
	if err := p.Write(&b); err != nil {
		t.Fatal(err)
	}
	page := b.String()
	for _, want := range []string{"<title>gpupool: of &lt;script&gt;</title>", "<p>a &amp; b</p>", `<svg role="img" aria-label="GPUs &#34;over&#34; time"`,
		"<td>2 &lt; 3</td>", "<p>so &lt;i&gt;</p>", "a: &lt;u&gt;", "<li>1 &lt; 2</li>", "static &lt;b&gt;", "</html>"} {
		if !strings.Contains(page, want) {
			t.Errorf("no %q in the page", want)
		}
	}
	for _, not := range []string{"<?xml", "<script", "src=", "<link", "@import", "url(", "static <b>"} {
		if strings.Contains(page, not) {
			t.Errorf("%q in the page", not)
		}
	}
	svg := page[strings.Index(page, "<svg"):strings.Index(page, "</svg>")] + "</svg>"
	for d := xml.NewDecoder(strings.NewReader(svg)); ; { // every element is closed
		if _, err := d.Token(); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			t.Fatalf("the plot is malformed: %s", err)
		}
	}
}

// An invalid plot must be an error, not a silently truncated page.
func TestBadPlot(t *testing.T) {
	if err := everything(math.NaN()).Write(io.Discard); err == nil {
		t.Error("a NaN point was accepted")
	}
}

func TestAxes(t *testing.T) {
	const newYear, day = 1767225600, 86400 // 2026-01-01
	for name, c := range map[string]struct {
		scale  htmlreport.Scale
		points []htmlreport.Point
		x, y   string
		path   string
	}{
		"fractions": {htmlreport.Linear, []htmlreport.Point{{X: 0, Y: 0.1}, {X: 40, Y: 0.3}}, "0,5,10,15,20,25,30,35,40", "0,0.05,0.1,0.15,0.2,0.25,0.3", "M80 196.7H80V196.7H800V10"},
		"no points": {htmlreport.Linear, nil, "0,0.2,0.4,0.6,0.8,1", "0,0.2,0.4,0.6,0.8,1", ""},
		"one point": {htmlreport.Linear, []htmlreport.Point{{X: 3, Y: 0}}, "3,3.2,3.4,3.6,3.8,4", "0,0.2,0.4,0.6,0.8,1", "M80 290H80V290"},
		"hours":     {htmlreport.UnixTime, []htmlreport.Point{{X: newYear + 1, Y: 9}, {X: newYear + 7200, Y: 0}}, "1 Jan 01:00,1 Jan 02:00", "0,2,4,6,8,10", "M80 38H80V38H800V290"},
		"days":      {htmlreport.UnixTime, []htmlreport.Point{{X: newYear, Y: 1}, {X: newYear + 4*day, Y: 1}}, "2026-01-01,2026-01-02,2026-01-03,2026-01-04,2026-01-05", "0,0.2,0.4,0.6,0.8,1", "M80 10H80V10H800V10"},
		"no wait":   {htmlreport.LogSeconds, []htmlreport.Point{{X: 0, Y: 0}, {X: 0, Y: 1}}, "1 s,10 s,1 min", "0,0.2,0.4,0.6,0.8,1", "M80 290H80V290H80V10"},
	} {
		d, err := (&htmlreport.Plot{Scale: c.scale, Curves: []htmlreport.Curve{{Points: c.points}}}).Draw()
		if err != nil {
			t.Fatal(name, err)
		}
		var labels []string
		for _, tick := range slices.Concat(d.XTicks, d.YTicks) {
			labels = append(labels, tick.Label)
		}
		if got := strings.Join(labels, ","); got != c.x+","+c.y || d.Lines[0].Path != c.path {
			t.Errorf("%s: labels %s and path %s, want %s,%s and %s", name, got, d.Lines[0].Path, c.x, c.y, c.path)
		}
	}
}

func TestAddRow(t *testing.T) {
	var s htmlreport.Section
	for _, n := range []int{1, 2} {
		s.AddRow(htmlreport.Col("n", "%d", n), htmlreport.Col("hidden", "x").If(false), htmlreport.Col("share", "%s", htmlreport.Percent(float64(n)/8)).If(true))
	}
	if got, want := fmt.Sprintf("%q %q", s.Head, s.Rows), `["n" "share"] [["1" "12.5 %"] ["2" "25.0 %"]]`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
