package schedule

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/schedule/capacity"
	"github.com/gpupool/gpupool/internal/models/schedule/load"
)

// Need is the plan's estimate for the models in use of one pool.
type Need struct {
	Pool         string
	Needed, Held float64 // GPUs

	// Shares of good requests. The second is measured, unless there were too few.
	GoodIfNeeded, GoodAsHeld float64
	Fits                     bool // each model has a place on the GPUs that are held

	HeldBecause string // why Held exceeds Needed, if it does

	// HostMiBInstead is the memory of each host with which the GPUs that are held would suffice. It is 0 if they do
	// already, or if no amount would do.
	HostMiBInstead float64
}

// Needs returns the need of each pool that has workers or models in use. It changes no decision.
func (s *planner) Needs(now work.Time) (all []Need) {
	view := s.at(now)
	for _, p := range s.pools {
		if p.stale || p.needAt == 0 || view.now >= p.needAt.Add(planInterval) {
			p.need, p.needAt = view.estimateNeed(p), view.now
		}
		if p.need.Needed+p.need.Held > 0 {
			all = append(all, p.need)
		}
	}
	return all
}

// at returns the planner with a clock of its own, for a reader that comes between two steps.
func (s *planner) at(now work.Time) *planner {
	view := *s
	view.clock = &clock{now: max(s.now, now)}
	return &view
}

// NeededReplicas returns the replicas, each on GPUs of its own, that each model's measured load needs.
func (s *planner) NeededReplicas() map[string]int {
	all := map[string]int{}
	for _, m := range s.sortedModels {
		if all[m.Name] = 1; m.MaxReplicas > 1 {
			all[m.Name] = layout.NeededReplicas(s.describeModel(m, 0))
		}
	}
	return all
}

func (s *planner) estimateNeed(p *pool) Need {
	d := s.describe(p, func(m *model) bool { return s.isPlanned(m) && !m.Class.Request.NeedsNoGPU() })
	d.MeanOnly = true // Users compare the count with their share of good requests. The workers and the floor follow each kind.
	for _, c := range d.classes {
		c.describeSlowSwaps(d.models, d.Models)
	}
	needed, held := s.neededLayout(p, d), layout.Predict(d.Input, d.present)
	ended := p.ended.Recent(s.now)
	if ended >= minMeasuredRequests {
		held.Misses = p.bad.Recent(s.now) / ended
	}
	if held.GPUs < needed.GPUs && held.Fits && (held.Misses <= needed.Misses || held.Suffices()) {
		needed = held
	}
	n := Need{Pool: p.name, Needed: needed.GPUs, GoodIfNeeded: needed.Good(), GoodAsHeld: held.Good(), Fits: held.Fits}
	if held.GPUs < needed.GPUs {
		n.HostMiBInstead = layout.HostMiBNeeded(d.Input, d.present)
	}
	for _, c := range d.classes {
		if !c.Request.NeedsNoGPU() {
			n.Held += float64(c.size()) * c.workerGPUs()
		}
	}
	var causes []string
	for i, c := range d.classes {
		why := string(s.heldBecause(c))
		exceeds := n.Held > n.Needed && c.size() > needed.Workers[i] && !c.Request.NeedsNoGPU()
		if exceeds && !slices.Contains(causes, why) {
			causes = append(causes, why)
		}
	}
	n.HeldBecause = strings.Join(causes, ", and ")
	return n
}

// neededLayout is the smallest that keeps the SLOs. Resident replicas count as they are: their number has hysteresis,
// whereas a search would add and drop a wide replica whenever a model's rate crosses its capacity.
func (s *planner) neededLayout(p *pool, d description) layout.Layout {
	shared, rate, sharedRate := d.Input, 0.0, 0.0
	shared.Models = nil
	residents := make(layout.Workers, len(d.classes))
	for i, m := range d.models {
		x := d.Models[i]
		rate += x.Rate
		if m.residents > 0 && p.rentsGPUs {
			residents[x.Class] += m.residents
		} else {
			shared.Models, sharedRate = append(shared.Models, x), sharedRate+x.Rate
		}
	}
	l := layout.Needed(shared)
	if sharedRate < rate {
		l.Misses *= sharedRate / rate
	}
	for class, n := range residents {
		l.Workers[class] += n
		l.GPUs += float64(n) * d.Classes[class].GPUs
	}
	return l
}

// heldBecause is the cause of a class's last worker.
func (s *planner) heldBecause(c *class) capacity.Cause {
	switch {
	case c.size() <= c.desired.Workers+c.desired.Spare:
		return c.cause
	case s.cfg.Autoscaled || slices.ContainsFunc(c.workers, (*worker).isSurplus):
		return capacity.Leaving
	case !slices.ContainsFunc(c.workers, func(w *worker) bool { return !w.hasPinned() }):
		return capacity.Pinned
	}
	return capacity.Unwanted
}

func (p *pool) recordEnd(now work.Time, bad bool) {
	p.ended.Add(now)
	if bad {
		p.bad.Add(now)
	}
}

// workerGPUs is the GPUs of one worker. A slice that was requested by its memory counts by that.
func (c *class) workerGPUs() float64 {
	if mib := c.Request.GPUMemMiB; c.Milli < 1000 && mib > 0 && c.sample != nil && c.sample.DeviceMiB > 0 {
		return min(float64(mib)/float64(c.sample.DeviceMiB), 1)
	}
	return float64(max(c.Milli, 1)) / 1000
}

// NeededFor returns the GPUs that some of a pool's models need, if none has more than maxRate requests a second.
func (s *planner) NeededFor(pool string, sortedNames []string, maxRate float64) float64 {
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
func (s *planner) StoredDemands() map[string]StoredDemand {
	all := map[string]StoredDemand{}
	for _, m := range s.sortedModels {
		if m.usedMinutes > 0 {
			all[m.Name] = StoredDemand{m.UsualRate(), m.requestCost(), m.times.Start.Seconds(), m.usedMinutes}
		}
	}
	return all
}

// RestoreDemands gives the scheduler the StoredDemands of the server's last run. Call it before the first Step.
func (s *planner) RestoreDemands(all map[string]StoredDemand) { s.pastDemand = all }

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
