package schedule

import (
	"cmp"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/schedule/load"
)

// Need is the plan's estimate for the models in use of one pool.
type Need struct {
	Pool         string
	Needed, Held float64 // GPUs

	// The predicted shares of good requests, apart from misses that more GPUs would not prevent.
	GoodIfNeeded, GoodAsHeld float64
	Fits                     bool // each model has a place on the GPUs that are held
}

// Needs returns the need of each pool that has workers or models in use.
func (s *Scheduler) Needs(now work.Time) (all []Need) {
	s.now = max(s.now, now)
	for _, p := range s.pools {
		if p.stale || p.needAt == 0 || s.now >= p.needAt.Add(planInterval) {
			d := s.describe(p, func(m *model) bool { return s.isPlanned(m) && !m.Class.Request.NeedsNoGPU() })
			needed, held := layout.Needed(d.Input), layout.Predict(d.Input, d.present)
			if held.GPUs < needed.GPUs && held.Fits && held.Misses <= needed.Misses { // The search has missed this one.
				needed = held
			}
			p.need, p.needAt = Need{p.name, needed.GPUs, s.heldGPUs(p), needed.Good(), held.Good(), held.Fits}, s.now
		}
		if p.need.Needed+p.need.Held > 0 {
			all = append(all, p.need)
		}
	}
	return all
}

func (s *workerSet) heldGPUs(p *pool) float64 {
	milli := 0
	for _, w := range s.workers {
		if w.class.pool == p && w.schedulable() && !w.class.Request.NeedsNoGPU() {
			milli += w.class.Milli
		}
	}
	return float64(milli) / 1000
}

// NeededFor returns the GPUs that some of a pool's models need, if none has more than maxRate requests a second.
func (s *Scheduler) NeededFor(pool string, sortedNames []string, maxRate float64) float64 {
	d := s.describe(s.pool(pool), func(m *model) bool { _, ok := slices.BinarySearch(sortedNames, m.Name); return ok })
	for i := range d.Models {
		d.Models[i].Rate = min(d.Models[i].Rate, maxRate)
	}
	return layout.Needed(d.Input).GPUs
}

// StoredDemand is what the plan has learned of a model, for the server's next run.
type StoredDemand struct {
	Rate float64 `json:"requests_per_s"`
	load.Cost
	StartS  float64 `json:"start_s,omitempty"`
	Minutes int     `json:"minutes,omitempty"` // see Demand
}

// StoredDemands returns the demand of each model that has had requests.
func (s *Scheduler) StoredDemands() map[string]StoredDemand {
	all := map[string]StoredDemand{}
	for _, m := range s.sortedModels {
		if m.usedMinutes > 0 {
			all[m.Name] = StoredDemand{m.UsualRate(), m.requestCost(), m.times.Start.Seconds(), m.usedMinutes}
		}
	}
	return all
}

// RestoreDemands gives the scheduler the StoredDemands of the server's last run. Call it before the first Step.
func (s *Scheduler) RestoreDemands(all map[string]StoredDemand) { s.pastDemand = all }

// restoreDemand takes stored figures as first guesses, unless they cannot be right.
func (m *model) restoreDemand(d StoredDemand) {
	figures := []float64{d.Rate, d.Tokens, d.CachedTokens, d.Step, d.StepPerRequest, d.StartS, float64(d.Minutes)}
	if m.usedMinutes > 0 || d.Tokens*d.Step == 0 || slices.Min(figures) < 0 || slices.Max(figures) > math.MaxInt32 {
		return
	}
	m.Restore(d.Rate)
	m.storedCost, m.usedMinutes = d.Cost, d.Minutes
	m.times.Start = cmp.Or(m.times.Start, min(work.Seconds(d.StartS), m.StartTimeout))
}
