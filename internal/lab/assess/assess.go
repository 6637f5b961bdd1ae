// Package assess estimates how idle a cluster's GPUs are, and how many the same work would need under gpupool. It reads
// dcgm-exporter's metrics from Prometheus, or samples from a CSV file, and needs no gpupool server. Unallocated, idle
// and unmeasured time are counted separately.
//
// Samples are read in chunks and reduced to spans and histograms, so memory grows by 16 bytes per change of a
// GPU's state or owner. Sizing takes about ten runs of package sim per GPU model and strategy.
package assess

import (
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Options selects the period to assess and defines idleness.
type Options struct {
	From, To  time.Time
	Step      time.Duration // time resolution
	IdleBelow float64       // utilisation threshold, 0 to 1
	IdleFor   time.Duration // minimum length of an idle period
	IdleAfter time.Duration // idle time before a pod is suspended, in the conservative estimate
	Price     float64       // per GPU hour; 0 = omit costs
	Currency  string
}

// Defaults returns options that match a pool's default idle threshold and timeout.
func Defaults() Options {
	return Options{
		Step:      time.Minute,
		IdleBelow: elastic.ThresholdsOf(work.PoolElastic{}).Idle,
		IdleAfter: 30 * time.Minute,
		Currency:  "USD",
	}
}

// maxSteps allows a year at one-minute resolution.
const maxSteps = 366 * 24 * 60

// Check validates the options, and truncates From and To to seconds.
func (o *Options) Check() error {
	o.From = o.From.Truncate(time.Second)
	o.To = o.To.Truncate(time.Second)
	switch {
	case o.Step < time.Second || o.Step > 6*time.Hour || o.Step%time.Second != 0:
		return fmt.Errorf("a step of %s is out of range: expected whole seconds, from 1s to 6h", o.Step)
	case !(o.IdleBelow > 0 && o.IdleBelow < 1):
		return fmt.Errorf("idle below %g %% is out of range: expected more than 0 and less than 100", 100*o.IdleBelow)
	case o.IdleFor < 0 || o.IdleAfter < 0:
		return fmt.Errorf("an idle time cannot be negative, got %s and %s", o.IdleFor, o.IdleAfter)
	case !(o.Price >= 0 && o.Price < 1e9):
		return fmt.Errorf("a price of %g is out of range: expected the cost of a GPU hour", o.Price)
	}
	return nil
}

// alignToStep moves the period back by less than a step, to a multiple of it in Unix time. VictoriaMetrics and caching
// front ends would otherwise move each query's range themselves, and steps would be lost between two chunks.
func (o *Options) alignToStep() {
	shift := time.Duration(o.From.Unix()%int64(o.Step/time.Second)) * time.Second
	o.From, o.To = o.From.Add(-shift), o.To.Add(-shift)
}

// window divides the period into steps.
func (o *Options) window() (window, error) {
	n := int(o.To.Sub(o.From) / o.Step)
	if n < 1 || n > maxSteps {
		return window{}, fmt.Errorf("%s to %s is %d steps of %s: expected 1 to %d, so change --step or --since",
			formatTime(o.From), formatTime(o.To), n, o.Step, maxSteps)
	}
	return window{o.From, o.Step, n}, nil
}

// window is the assessed period as stepCount equal steps. Step i covers (at(i), at(i+1)].
type window struct {
	from      time.Time
	step      time.Duration
	stepCount int
}

func (w window) at(i int) time.Time { return w.from.Add(time.Duration(i) * w.step) }

// index returns the step that contains t. It is out of range if t is outside the window.
func (w window) index(t time.Time) int {
	d := t.Sub(w.from)
	if d <= 0 {
		return -1
	}
	return int((d - 1) / w.step)
}

func (w window) hours(steps int) float64 { return float64(steps) * w.step.Hours() }

func (w window) duration(steps int) time.Duration { return time.Duration(steps) * w.step }

// steps is how many steps a duration takes, rounded up.
func (w window) steps(d time.Duration) int { return int((d + w.step - 1) / w.step) }
