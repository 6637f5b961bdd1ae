package explain

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A time limit says when a task ends at the latest, not when it is likely to. A start that follows from one is shown as
// a bound. That bound comes from a simulation of its own, in which no prediction has a part: every task runs to its
// limit, a fraction takes a whole GPU, and tasks start strictly in order.

const (
	// startSlack covers the time from a release until the next task's limit begins to count.
	startSlack = time.Minute
	// maxBoundSearches is how many kinds of request get a bound. Each costs a search of the pool.
	maxBoundSearches = 32
)

// isPrediction reports whether a forecast rests on earlier runs or an estimate, and not merely on a time limit.
func isPrediction(f forecast.Forecast) bool { return f.HasEvidence() && f.Basis != forecast.None }

func (es *Estimator) hasUnknownLength(l *state.Lease) bool {
	return !l.Closing && !isPrediction(es.predictor.TimeLeft(l.OwningTask))
}

// awaitsLimit reports whether a reservation's start is the time limit of a task of unknown length.
func (es *Estimator) awaitsLimit(r *state.Reservation) bool {
	decides := func(l *state.Lease) bool {
		return es.Blocks(l, es.Tasks[r.Task]) && es.hasUnknownLength(l) && es.LatestReleaseTime(l.OwningTask) >= r.At
	}
	if r.Preempts() {
		return false
	}
	at, atLimit := es.hostFreeAt(es.Tasks[r.Task])
	return atLimit && at >= r.At || state.AnyGPU(r.Parts, func(g int) bool { return slices.ContainsFunc(es.LeasesOnGPU(g), decides) })
}

// latestStarts bounds the starts of the tasks of a simulation that has run. It leaves out those that have no bound, and
// does nothing unless some start rests on a time limit.
func (es *Estimator) latestStarts(p *state.Pool, simulated []queuedTask) map[work.TaskID]work.Time {
	if !slices.ContainsFunc(simulated, func(x queuedTask) bool { return x.startsAtLimit }) {
		return nil
	}
	sim := es.releasesAtLimits(p)
	es.addQueueAtLimits(sim, simulated)
	slices.SortFunc(sim.runningReleases, gpuRelease.compare)
	sim.run(false /* allowBackfill */)
	out := map[work.TaskID]work.Time{}
	holdings, hasEarlier := es.holdingsAtLimits(), map[string]bool{}
	unbounded := map[int]bool{} // the GPU models on which later jobs can delay a task, and thus all behind it
	for _, x := range sim.queue {
		t, tenant := x.task, x.task.Tenant()
		at, end := cmp.Or(x.start, es.startOverBorrowers(t)), state.Never
		if es.mayBePassed(t, at) {
			for _, m := range x.models {
				unbounded[m] = true
			}
		}
		hasBound := at != 0 && !x.blocked && !slices.ContainsFunc(x.models, func(m int) bool { return unbounded[m] })
		isQuotaKnown := es.placer.Quota.LimitedTeamOf(tenant) == "" && !es.placer.Quota.MayChangeBy(tenant, at) // Team mates can fill a limit.
		if hasBound && isQuotaKnown && (!hasEarlier[tenant] || !es.mayReachLimit(t, at, holdings[tenant])) {    // That test is the slow one.
			out[t.ID] = filter.TruncateToMinute(at.Add(time.Minute))
			if x.runTime > 0 {
				end = at + x.runTime
			}
		}
		holdings[tenant] = append(holdings[tenant], es.holdingOf(t, end))
		hasEarlier[tenant] = true
	}
	return out
}

// holding is the most that a task counts against its tenant's limits, and until when at the latest.
type holding struct {
	usage quota.Usage
	until work.Time
}

func (es *Estimator) holdingOf(t *state.Task, until work.Time) holding {
	return holding{state.Demand(t.Request(), es.wholeMilli(t)), until}
}

// holdingsAtLimits lists what the tenants with limits hold now.
func (es *Estimator) holdingsAtLimits() map[string][]holding {
	all := map[string][]holding{}
	for _, l := range es.leases.ByKey { // map order is irrelevant: they are only summed
		if tenant := l.OwningTask.Tenant(); es.placer.Quota.HasLimits(tenant) {
			all[tenant] = append(all[tenant], es.holdingOf(l.OwningTask, es.ReleaseAtLimit(l)))
		}
	}
	return all
}

// mayReachLimit reports whether a limit of its array or tenant could stop a task at some time, beside the tenant's others.
func (es *Estimator) mayReachLimit(t *state.Task, at work.Time, others []holding) bool {
	if t.SubQueueKey.Array != 0 {
		return true
	}
	if !es.placer.Quota.HasLimits(t.Tenant()) {
		return false
	}
	total := es.holdingOf(t, state.Never).usage
	for _, h := range others {
		if h.until > at {
			total = total.Plus(h.usage)
		}
	}
	return !es.placer.Quota.CanHold(t.Tenant(), t.Pool.Name, total)
}

// startOverBorrowers bounds the start of the first task if borrowers without a time limit hold some of its GPUs, or
// returns 0. The simulation cannot count on their end, because they stay if that task starts elsewhere.
func (es *Estimator) startOverBorrowers(t *state.Task) work.Time {
	reservations := t.Pool.BackfillReservations()
	if len(reservations) == 0 || reservations[0].Task != t.ID || es.placer.Oversized(t) {
		return 0
	}
	r, grace := reservations[0], time.Duration(0)
	for _, g := range state.GPUsOf(r.Parts) {
		for _, l := range es.LeasesOnGPU(g) {
			if l.YieldsTo(t) {
				return 0
			}
			grace = max(grace, es.Grace(l.OwningTask))
		}
	}
	defer es.ReinstateReservations(t.Pool, es.SuspendReservations([]*state.Reservation{r}))
	if at := es.backfill.ReadyAt(t, r.Parts, es.ReleaseAtLimit); at < state.Never && es.HasWaitingGPU(r) {
		return max(at, es.Now).Add(grace)
	}
	return 0
}

// releasesAtLimits returns a simulation in which each GPU is released whole, at the last time limit of its tasks.
func (es *Estimator) releasesAtLimits(p *state.Pool) *simulation {
	groups, groupOf := es.gpuGroups(p)
	sim := &simulation{now: es.Now, groups: groups}
	for i, group := range groups {
		groups[i].reservation = nil // Tasks with reservations go first instead.
		if group.booking != nil {
			sim.runningReleases = append(sim.runningReleases, gpuRelease{at: group.booking.To, group: i})
		}
	}
	floor := es.placer.FloorGPUs(p)
	for _, g := range es.Cluster.GPUs {
		usable := es.Cluster.Usable(g.Number) || g.Reserved
		if es.HostAt(g.Host).Pool != p.Name || !usable || slices.Contains(floor, g.Number) {
			continue
		}
		at := es.Now
		for _, l := range es.LeasesOnGPU(g.Number) {
			at = max(at, es.ReleaseAtLimit(l))
		}
		if at < state.Never {
			sim.runningReleases = append(sim.runningReleases,
				gpuRelease{at: at, model: es.Cluster.ModelOf(g.Number), milli: 1000, group: groupOf[g.Number]})
		}
	}
	return sim
}

// addQueueAtLimits adds the tasks to sim. Those that a limit blocks take their turn too.
func (es *Estimator) addQueueAtLimits(sim *simulation, simulated []queuedTask) {
	fitsAt := map[*subQueueRequest]work.Time{}
	var reserved, others []queuedTask
	for _, x := range simulated {
		if x.unschedulable && !x.blocked {
			continue
		}
		t := x.task
		if fitsAt[x.subQueueRequest] == 0 {
			fitsAt[x.subQueueRequest] = state.Never
			if len(fitsAt) <= maxBoundSearches {
				fitsAt[x.subQueueRequest] = es.fitAtLimits(t)
			}
		}
		bounded := queuedTask{
			subQueueRequest: &subQueueRequest{models: x.models, milli: es.wholeMilli(t), blocked: x.blocked},
			task:            t,
			notBefore:       fitsAt[x.subQueueRequest],
			latestOn:        x.latestOn,
		}
		if end := es.LatestReleaseTime(t); end < state.Never {
			bounded.runTime = end.Add(startSlack) - es.Now
		}
		if bounded.notBefore < state.Never { // An empty release makes the simulation stop then.
			sim.runningReleases = append(sim.runningReleases, gpuRelease{at: bounded.notBefore})
		}
		if t.Reservation() != nil {
			reserved = append(reserved, bounded)
		} else {
			others = append(others, bounded)
		}
	}
	sim.queue = slices.Concat(reserved, others)
}

// wholeMilli is a task's size if each member takes whole GPUs.
func (es *Estimator) wholeMilli(t *state.Task) int {
	r := t.Request()
	return 1000 * max(r.GPUs, 1) * r.MemberCount()
}

// fitAtLimits is when a task would fit if it were alone in the queue. Unlike the simulation, it knows of hosts, CPUs and
// memory.
func (es *Estimator) fitAtLimits(t *state.Task) work.Time {
	defer es.ReinstateReservations(t.Pool, es.SuspendReservations(t.Pool.Reservations))
	defer es.placer.HideForbidden(t)()
	if _, at, ok := es.Cluster.EarliestFit(es.placer.Query(t), es.Now, leaseLimits{filter.LeaseEnds{Leases: es.leases}}); ok {
		return max(at, es.Now)
	}
	return state.Never
}

// leaseLimits is like LeaseEnds, but each lease lasts until its time limit, even one that would be preempted.
type leaseLimits struct{ filter.LeaseEnds }

// ExpectedEnd returns when o's lease ends at the latest.
func (f leaseLimits) ExpectedEnd(o work.Owner) work.Time {
	if l := f.Leases.LeaseOf(o); l != nil {
		return f.Leases.ReleaseAtLimit(l)
	}
	return f.Leases.Now
}

// describeBound names what can make a task miss its StartEstimate.AtLatest. It returns "" if the task has none.
func (ex *Explainer) describeBound(t *state.Task, x Explanation) string {
	if x.Start.AtLatest == 0 {
		return ""
	}
	causes := []string{"the order of the queue changes", "a later task passes", "a time limit is extended or renewed", "the pool loses GPUs"}
	if r := t.Request(); x.Behind.Tasks > 0 && (len(ex.Cluster.Hosts) > 1 || cmp.Or(r.CPUMilli, r.MemMiB) > 0) {
		causes = append(causes, "the tasks ahead leave no host with enough GPUs, CPUs and memory")
	}
	last := len(causes) - 1
	return "it starts later than that only if " + strings.Join(causes[:last], ", ") + ", or " + causes[last]
}

// mayBePassed reports whether jobs that are submitted later can delay a queued task, although it is first by then. Its
// start is otherwise due at the given time, or 0 if that is unknown. No delay applies to a task that is due within it.
func (es *Estimator) mayBePassed(t *state.Task, due work.Time) bool {
	isOpen := t.Reservation() != nil && t.Reservation().IsOpen(es.Now)
	isDueSoon := due != 0 && due <= es.Now.Add(t.Pool.ReserveAfter)
	return es.pools.DelayEnd(t) != 0 && (isOpen || !isDueSoon)
}
