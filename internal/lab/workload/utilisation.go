package workload

import (
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// CDF is a cumulative distribution of GPU utilisation, with both axes from 0 to 1.
type CDF struct {
	name   string
	points []cdfPoint
}

type cdfPoint struct{ utilisation, cumulative float64 }

// Tolerances for published CDFs. The CDF of Alibaba's PAI cluster decreases slightly in its first rows,
// and ends at 99.7 %.
const (
	cdfSlack = 0.5 // percentage points by which a row may fall below earlier ones
	cdfEnd   = 99  // per cent that the last row must reach
)

// parseCDF reads a file of gpu_util_percent,cumulative_percent.
func parseCDF(path string, r io.Reader) (*CDF, error) {
	tab := newTable(path, r, input.TableOptions{})
	tab.checkColumns([]string{"gpu_util_percent", "cumulative_percent"})
	c := &CDF{name: strings.TrimSuffix(filepath.Base(path), ".csv")}
	utilisation, cumulative := 0.0, 0.0
	err := tab.eachRow(func() {
		x, y := tab.number("gpu_util_percent", 100), tab.number("cumulative_percent", 100)
		switch {
		case tab.Text("gpu_util_percent") == "" || tab.Text("cumulative_percent") == "":
			tab.reject("expected gpu_util_percent and cumulative_percent, got nothing")
		case x < utilisation-cdfSlack || y < cumulative-cdfSlack:
			tab.reject("a cumulative distribution must not decrease: after %g,%g came %g,%g", utilisation, cumulative, x, y)
		}
		utilisation, cumulative = max(utilisation, x), max(cumulative, y)
		c.points = append(c.points, cdfPoint{utilisation / 100, cumulative / 100})
	})
	if err != nil {
		return nil, err
	}
	if cumulative < cdfEnd {
		return nil, &Error{
			Path: path,
			Msg:  fmt.Sprintf("the last row covers %g %% of the samples: expected %d or more", cumulative, cdfEnd),
		}
	}
	for i := range c.points { // Rescale, so that the distribution ends at exactly 1.
		c.points[i].cumulative /= cumulative / 100
	}
	return c, nil
}

// Quantile returns the utilisation at quantile q, by linear interpolation.
func (c *CDF) Quantile(q float64) float64 {
	i := sort.Search(len(c.points), func(i int) bool { return c.points[i].cumulative >= q })
	if i == 0 || i == len(c.points) {
		return c.points[min(i, len(c.points)-1)].utilisation
	}
	a, b := c.points[i-1], c.points[i]
	return a.utilisation + (b.utilisation-a.utilisation)*(q-a.cumulative)/(b.cumulative-a.cumulative)
}

// Assumptions of WithUtilisation.
const (
	cycleMedian    = 10 * time.Minute // median of a cycle of computing and waiting; lognormal
	cycleSD        = 0.7              // of its logarithm
	loadMedian     = time.Minute      // median start-up time of a training task; lognormal
	loadSD         = 0.5
	maxLoadDivisor = 10 // start-up takes at most 1/maxLoadDivisor of a task's duration
)

// WithUtilisationFromFile reads a utilisation CDF from cdfFile and applies it with WithUtilisation.
func (t *Trace) WithUtilisationFromFile(cdfFile string, seed uint64) (*Trace, error) {
	c, err := parseFile(cdfFile, parseCDF)
	if err != nil {
		return nil, err
	}
	return t.WithUtilisation(c, seed), nil
}

// WithUtilisation returns a copy of the trace in which each training task has a mean utilisation sampled from c, and a
// load time and phases that produce this mean. Recorded utilisations, requests and phases are kept.
//
// Published distributions are of instantaneous samples, but we use them as per-task means. That overstates the
// spread between tasks. The overall mean is right if utilisation is independent of a task's GPU time.
func (t *Trace) WithUtilisation(c *CDF, seed uint64) *Trace {
	out := *t
	out.Tasks = slices.Clone(t.Tasks)
	rng := stats.NewRand(seed, 0x0711)
	for i := range out.Tasks {
		x := &out.Tasks[i]
		if training := x.Class == "" || x.Class == Training; training && len(x.Requests) == 0 && len(x.Phases) == 0 {
			x.generatePhases(c, rng)
		}
	}
	out.Synthetic = appendNote(t.Synthetic, fmt.Sprintf("mean utilisations drawn from the samples of %s, with synthetic loads and phases to match (seed %d)",
		c.name, seed))
	return &out
}

// generatePhases sets a task's utilisation, load time and phases.
//
// With mean utilisation m, duration D and load time L, the mean after loading is m' = min(1, m·D/(D−L)). Each
// cycle computes at a level h for the fraction m'/h and then idles. h is uniform between m' (steady) and 1
// (on/off). This is assumed: no public trace has per-task utilisation over time.
func (t *Task) generatePhases(c *CDF, rng *rand.Rand) {
	m := c.Quantile(rng.Float64())
	loadSeconds := lognormal(rng, loadMedian.Seconds(), loadSD)
	cycleSeconds := lognormal(rng, cycleMedian.Seconds(), cycleSD)
	burstiness := rng.Float64()
	if t.Utilisation >= 0 { // A recorded utilisation overrides the sample. Negative means unknown.
		m = t.Utilisation
	}

	if t.LoadTime == 0 {
		t.LoadTime = min(seconds(loadSeconds), t.Duration/maxLoadDivisor)
	}
	timeAfterLoad := t.Duration - min(t.LoadTime, t.Duration)
	if timeAfterLoad <= 0 {
		t.Utilisation = 0
		return
	}
	meanAfterLoad := min(1, m*float64(t.Duration)/float64(timeAfterLoad))
	t.Utilisation = meanAfterLoad * float64(timeAfterLoad) / float64(t.Duration)

	// Use a whole number of cycles, so that the mean is exact.
	cycle := timeAfterLoad / time.Duration(max(1, int(timeAfterLoad.Seconds()/cycleSeconds+0.5)))
	high := meanAfterLoad + (1-meanAfterLoad)*burstiness
	if meanAfterLoad == 0 {
		t.Phases = []Phase{{cycle, 0}}
		return
	}
	busy := max(1, time.Duration(float64(cycle)*meanAfterLoad/high)) // A phase of zero length would never end.
	t.Phases = []Phase{{busy, high}}
	if busy < cycle {
		t.Phases = append(t.Phases, Phase{cycle - busy, 0})
	}
}
