package serving

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

var plotFile = flag.String("plot", "", "write the plot of GPUs against host memory to this SVG file")

// BenchmarkHostMemory finds the fewest GPUs for 95 % good requests to forty models, by the memory of each host of eight.
func BenchmarkHostMemory(b *testing.B) {
	sizes := []int{120, 240, 480, 720, 950}
	x := func(gib int) int { return 50 + gib*55/100 }
	y := func(gpus int) int { return 290 - 16*gpus }
	var svg strings.Builder
	svg.WriteString(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 620 340" font-family="sans-serif" font-size="13" text-anchor="middle">
<rect width="620" height="340" fill="white"/><path d="M50 30V290H600" fill="none" stroke="gray"/>
<text x="320" y="20">H100s for forty models, at 95 % good requests (simulated)</text><text x="320" y="330">memory of each host, GiB</text>
`)
	for _, gib := range sizes {
		fmt.Fprintf(&svg, "<text x=\"%d\" y=\"308\">%d</text>\n", x(gib), gib)
	}
	even := evenLoad(40, 2*time.Hour, ClusterConfig{})
	for _, line := range []struct {
		name, colour string
		policy       Policy
		generate     generator
		warmUp       time.Duration
		gpus         int
	}{
		{"static packing", "dimgray", Static, even, TeamWarmUp, 14},
		{"1.5 requests/s, even", "darkorange", Gpupool, even, TeamWarmUp, 13},
		{"4,000 a day, skewed", "steelblue", Gpupool, officeScenarios()[0].Generate, 0, 9},
	} {
		traffic, _, err := line.generate(1)
		if err != nil {
			b.Fatal(err)
		}
		o, points := teamObjectives, ""
		o.WarmUp, o.GoodputGoal = line.warmUp, GoodputGoal
		for _, gib := range sizes {
			search := NewSearch(line.policy, traffic, ClusterConfig{HostMiB: int64(gib) << 10}, o)
			var s Score
			line.gpus, s = search(line.gpus-1, 1, func(s Score) bool { return s.ClientSLO.Good >= GoodputGoal && s.Failed+s.Overcommits == 0 })
			b.Logf("%s, %d GiB: %d GPUs, %v", line.name, gib, line.gpus, s.ClientSLO.Cells())
			points += fmt.Sprintf("%d,%d ", x(gib), y(line.gpus))
			fmt.Fprintf(&svg, "<text x=\"%d\" y=\"%d\" fill=%q>%d</text>\n", x(gib)+8, y(line.gpus)-5, line.colour, line.gpus)
		}
		fmt.Fprintf(&svg, "<polyline points=%q fill=\"none\" stroke=%q stroke-width=\"2\"/><text x=\"510\" y=\"%d\" fill=%[2]q>%[4]s</text>\n",
			points, line.colour, y(line.gpus)+16, line.name)
	}
	if *plotFile != "" {
		if err := os.WriteFile(*plotFile, []byte(svg.String()+"</svg>\n"), 0o600); err != nil {
			b.Fatal(err)
		}
	}
}
