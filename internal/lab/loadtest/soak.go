package loadtest

import (
	"context"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// Soak is the result of a soak test: the server's memory use over a long run.
type Soak struct {
	Tasks  int     `json:"tasks"`
	Points []Point `json:"points"`
	Growth float64 `json:"growth"` // from the mean of the second quarter to that of the last; 0.1 is 10 %
	Flat   bool    `json:"flat"`   // Growth is at most maxGrowth
}

// Point is one memory sample.
type Point struct {
	Tasks    int     `json:"tasks"` // submitted so far
	ElapsedS float64 `json:"s"`
	RSSMiB   float64 `json:"rss_mib"`
}

const (
	soakSamples = 40
	maxGrowth   = 0.10
)

// RunSoak submits and cancels the given number of tasks, and samples the server's memory, in
// bytes, at even intervals.
func RunSoak(ctx context.Context, api API, o Options, tasks int, memory func(context.Context) (int64, error)) (*Result, error) {
	o = o.withDefaults()
	o.Scenario = Offline
	o.KeepTasks = false
	o.RunTasks = false
	o.Duration = 1 // A minimum of one nanosecond: only the number of tasks decides the run's length.
	o.Queries = tasks
	l, err := newLoad(api, o)
	if err != nil {
		return nil, err
	}
	s := &Soak{Tasks: tasks}
	sample := func(done int) error {
		m, err := memory(ctx)
		if err != nil {
			return fmt.Errorf("cannot read the server's memory use: %w", err)
		}
		s.Points = append(s.Points, Point{done, time.Since(l.began).Seconds(), float64(m) / (1 << 20)})
		return nil
	}
	l.began = time.Now()
	if err := sample(0); err != nil {
		return nil, err
	}
	for done := 0; done < tasks; {
		n := min((tasks+soakSamples-1)/soakSamples, tasks-done)
		batch := Options{Clients: o.Clients, Queries: n}
		if _, err := batch.runOffline(ctx, func(due time.Time) { l.query(ctx, due, 1) }); err != nil {
			return nil, err
		}
		done += n
		if err := sample(done); err != nil {
			return nil, err
		}
		if o.Progress != nil {
			o.Progress(done, tasks)
		}
	}
	l.totals.Soak = s
	s.computeGrowth()
	return l.result(time.Since(l.began))
}

// computeGrowth sets Growth and Flat by comparing the last quarter of the samples with the second. It skips the first
// quarter, in which the server's history of ended tasks is still filling up.
func (s *Soak) computeGrowth() {
	var mib []float64
	for _, p := range s.Points {
		mib = append(mib, p.RSSMiB)
	}
	n := len(mib)
	before, after := stats.Mean(mib[n/4:n/2]), stats.Mean(mib[3*n/4:])
	if before > 0 {
		s.Growth = after/before - 1
	}
	// It takes at least two samples in each quarter to call the memory flat.
	s.Flat = n >= 8 && before > 0 && s.Growth <= maxGrowth
}
