package workload

import (
	"cmp"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// NotebookOptions configures Notebooks. Zero values select the defaults.
type NotebookOptions struct {
	Users int // default 64
	Seed  uint64
}

// Assumptions of Notebooks. None is measured: we know no public trace of notebook cells, only reports that
// notebooks keep GPUs idle (determined#3884, odh-manifests#265, dstack#2374).
//
// The SD that follows a lognormal median is the standard deviation of the logarithm.
const (
	workDays       = 5           // from a Monday on
	busyShare      = 0.125       // mean share of a session in which a cell runs
	sessionChance  = 0.8         // chance that a user opens a notebook on a working day
	startMean      = 10 * 3600.0 // s after midnight, mean
	startSD        = 1.5 * 3600  // s
	sessionMedian  = 4 * 3600.0  // s, median, lognormal
	sessionSD      = 0.5
	sessionLow     = 20 * 60.0   // s
	sessionHigh    = 12 * 3600.0 // s
	cellMedian     = 20.0        // s, median, lognormal: mean 41 s, one in a hundred over 5 min
	cellSD         = 1.2
	thinkMedian    = 30.0 // s between cells of a burst, median, lognormal
	thinkSD        = 0.8
	nextCellChance = 5.0 / 6 // a burst averages 6 cells
	pauseTail      = 1.5     // exponent of the pauses between bursts (Pareto)
	kernelMedian   = 20.0    // s until a kernel can run a cell, median, lognormal
	kernelSD       = 0.4
	notebookMiB    = 8 * 1024.0 // GPU memory in use, median, lognormal
	notebookSD     = 0.8
	notebookMaxMiB = 40 * 1024
	pauseLow       = 1.0        // s, search range of fitMinPause
	pauseHigh      = 4 * 3600.0 // s
)

// Notebooks generates interactive sessions on one GPU each. A session alternates between bursts of cells and
// Pareto-distributed pauses. The minimum pause is fitted so that cells run for busyShare of the time. It comes to
// about 10 minutes, which puts 40 % of pauses above 20 minutes and 7 % above an hour.
//
// Carver et al. (NotebookOS, arXiv 2503.20591) report that sessions are long and their GPUs mostly idle. All
// figures here are assumptions.
func Notebooks(o NotebookOptions) (*Trace, error) {
	o.Users = cmp.Or(o.Users, 64)
	// Each user has at most one task a day. The limit on tasks is borrowed from the model workloads.
	if o.Users < 1 || o.Users > maxModels/workDays {
		return nil, fmt.Errorf("notebooks: expected 1 to %d users, got %d", maxModels/workDays, o.Users)
	}
	t := &Trace{Name: "notebooks", Source: "gpupool's assumptions", Licence: "Apache-2.0"}
	t.Tasks = o.sessions()
	minPause := o.fitMinPause(t.Tasks)
	for i := range t.Tasks {
		t.Tasks[i].addCells(o.Seed, i, minPause)
	}
	t.Synthetic = fmt.Sprintf("notebooks of %d users on %d working days, synthetic: "+
		"sessions of 4 h (median), bursts of cells, pauses of %s or more (Pareto, %g), cells in %.3g of the time (seed %d)",
		o.Users, workDays, seconds(minPause).Round(time.Second), pauseTail, busyShare, o.Seed)
	return t.finalize("notebooks")
}

// sessions generates each user's sessions, without cells.
func (o NotebookOptions) sessions() (out []Task) {
	rng := stats.NewRand(o.Seed, 0x40be)
	for user := range o.Users {
		tenant := fmt.Sprintf("tenant-%d", 1+rng.IntN(tenants))
		used := int64(min(lognormal(rng, notebookMiB, notebookSD), notebookMaxMiB))
		for d := range workDays {
			present := rng.Float64() < sessionChance
			opened := rng.NormFloat64()*startSD + startMean
			duration := lognormal(rng, sessionMedian, sessionSD)
			load := lognormal(rng, kernelMedian, kernelSD)
			if !present && len(out) > 0 { // Always keep the first, so that the trace is not empty.
				continue
			}
			out = append(out, Task{
				Name:     fmt.Sprintf("notebook-%d-%d", user+1, d+1),
				Tenant:   tenant,
				Priority: "normal",
				Class:    Interactive,
				GPUs:     1,
				Submit:   time.Duration(d)*24*time.Hour + seconds(max(0, opened)),
				Duration: seconds(min(max(duration, sessionLow), sessionHigh)),
				LoadTime: seconds(load),
				UsedMiB:  used,
			})
		}
	}
	return out
}

// fitMinPause bisects for the minimum pause at which cells run for busyShare of the time. Sessions reuse their
// random streams, so the busy time falls almost monotonically with the pause.
func (o NotebookOptions) fitMinPause(sessions []Task) float64 {
	_, high := bisect(pauseLow, pauseHigh, 16, func(minPause float64) bool {
		busy, all := 0.0, 0.0
		for i, x := range sessions {
			x.addCells(o.Seed, i, minPause)
			busy += x.Utilisation * x.Duration.Seconds()
			all += x.Duration.Seconds()
		}
		return busy > busyShare*all
	})
	return high
}

// addCells generates a session's cells, replacing any that it has, and sets its utilisation. i is the session's index,
// which selects its random stream. minPause is in seconds.
func (t *Task) addCells(seed uint64, i int, minPause float64) {
	rng := stats.NewRand(seed, 0xce11<<32|uint64(i))
	t.Requests = nil
	end := (t.Submit + t.Duration).Seconds()
	busy := 0.0
	// The first burst comes some minutes after the session begins, at a random place in a pause.
	at := (t.Submit + t.LoadTime).Seconds() + pareto(rng, minPause, pauseTail)*rng.Float64()
	for at < end {
		// Generate one burst of cells, and then pause.
		for more := true; more && at < end; more = rng.Float64() < nextCellChance {
			cellSeconds := min(lognormal(rng, cellMedian, cellSD), end-at)
			if cellSeconds < 0.001 {
				break
			}
			t.Requests = append(t.Requests, Request{At: seconds(at), Duration: seconds(cellSeconds)})
			busy += cellSeconds
			at += cellSeconds + lognormal(rng, thinkMedian, thinkSD)
		}
		at += pareto(rng, minPause, pauseTail)
	}
	t.Utilisation = busy / t.Duration.Seconds()
}
