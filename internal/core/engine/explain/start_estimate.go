package explain

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Estimator predicts start times by simulating the head of a pool's queue. It counts GPUs by model
// and ignores hosts and future arrivals, so its results are for people, not for scheduling.
//
// The simulation jumps from one release of GPUs to the next. At each, it starts the queued tasks that fit, which adds
// their own releases. For example, if 4 GPUs are released at 10:00 and two one-hour tasks need 4 each, they start at
// 10:00 and 11:00.
//
// Bookings (advance reservations) and backfill reservations restrict who may use a GPU. GPUs with the same restrictions
// form a group, and each task has a latest start for each group. The constant never is the largest possible time, so a
// latest start of never means that the task may start there at any time.
type Estimator struct {
	*state.Env
	bookings  *calendar.Calendar
	predictor *state.Predictor
	pools     *state.PoolStore
	leases    *state.LeaseStore
	placer    *filter.Placer
	backfill  *filter.Backfill
}

// NewEstimator takes the stores and components that it uses.
func NewEstimator(s *state.Stores, pl *filter.Placer, bf *filter.Backfill) *Estimator {
	return &Estimator{
		Env:       s.Env,
		bookings:  s.Bookings,
		predictor: s.Predictor,
		pools:     s.Pools,
		leases:    s.Leases,
		placer:    pl,
		backfill:  bf,
	}
}

// StartEstimate is when a queued task is expected to start; 0 means unknown.
type StartEstimate struct {
	Likely work.Time // with median run times
	Late   work.Time // with p90 run times and no backfill

	// RestsOnLimit says that Likely is no estimate: it is when a task of unknown length reaches its time limit.
	RestsOnLimit bool
	// AtLatest is the start if every task runs to its time limit. It is computed only if RestsOnLimit is set.
	AtLatest work.Time
	// MaybeSooner says that a task of unknown length holds GPUs of the pool, and could end before Likely.
	MaybeSooner bool
	// QuotaRoom is when a task that waits for its tenant's limit fits under it; see addQuotaRoom.
	QuotaRoom work.Time
}

// MaxEstimates is how many tasks at the head of a queue get an estimate.
const MaxEstimates = 1000

// EstimateStarts predicts when the queued tasks of a pool start, by simulating its queue.
func (es *Estimator) EstimateStarts(poolName string) map[work.TaskID]StartEstimate {
	p := es.pools.ByName[poolName]
	if p == nil || p.Queue.Len() == 0 {
		return nil
	}
	likely, late := es.simulations(p)
	likely.run(true) // with backfill
	late.run(false)  // in strict queue order
	atLatest := es.latestStarts(p, likely.queue)
	out := make(map[work.TaskID]StartEstimate, len(likely.queue))
	for i, x := range likely.queue {
		s := likely.estimateOf(x, atLatest)
		if r := x.task.Reservation(); r != nil && r.ExpectedAt(es.Now) > s.Likely && x.notBefore < state.Never {
			s.Likely, s.RestsOnLimit = r.At, s.RestsOnLimit || es.awaitsLimit(r)
		}
		if s.Late = late.queue[i].start; s.Late != 0 {
			s.Late = max(s.Late, s.Likely)
		}
		if es.mayBePassed(x.task, s.Late) {
			s.Late = 0
		}
		out[x.task.ID] = s
	}
	es.addPreemptions(out, likely.queue)
	es.addPodObstacles(out, likely.queue)
	es.addQuotaRoom(out, likely.queue)
	return out
}

// addPreemptions brings forward the starts of the tasks that will preempt borrowers of their guaranteed quota.
func (es *Estimator) addPreemptions(starts map[work.TaskID]StartEstimate, queue []queuedTask) {
	claimedMilli, searches := map[string]int{}, 0
	for _, x := range queue {
		t, party := x.task, es.pools.Quota.PartyOf(x.task.Tenant())
		if x.unschedulable || searches == maxBoundSearches || !es.pools.WithinGuaranteeAfter(t, claimedMilli[party]) {
			continue
		}
		searches++
		claimedMilli[party] += x.milli
		from, grace := es.placer.BorrowersProtectedUntil(t)
		at, otherwise := from.Add(grace), starts[t.ID]
		if from > es.Now && at < cmp.Or(otherwise.Likely, state.Never) {
			starts[t.ID] = StartEstimate{Likely: at, Late: at, MaybeSooner: true}
		}
	}
}

func (sim *simulation) estimateOf(x queuedTask, atLatest map[work.TaskID]work.Time) StartEstimate {
	if x.startsAtLimit {
		return StartEstimate{Likely: x.start, RestsOnLimit: true, AtLatest: atLatest[x.task.ID]}
	}
	return StartEstimate{Likely: x.start, MaybeSooner: x.start != 0 && sim.hasUnknownLengths}
}

// simulations prepares two simulations: with median run times, and with p90 run times.
func (es *Estimator) simulations(p *state.Pool) (likely, late *simulation) {
	groups, groupOf := es.gpuGroups(p)
	likely = &simulation{now: es.Now, groups: groups}
	late = &simulation{now: es.Now, groups: slices.Clone(groups)}

	// Count the capacity that is free now. The floor is not, or a task that may use it would have started.
	floor := es.placer.FloorGPUs(p)
	for _, g := range es.Cluster.GPUs {
		if es.HostAt(g.Host).Pool == p.Name && (es.Cluster.Usable(g.Number) || g.Reserved) &&
			(g.Reserved || !slices.Contains(floor, g.Number)) {
			m := es.Cluster.ModelOf(g.Number)
			groups[groupOf[g.Number]].free[m] += 1000 - g.AllocatedMilli
		}
	}
	for i, x := range groups {
		late.groups[i].free = slices.Clone(x.free)
		if x.booking != nil { // Empty releases make the simulation stop at the booking's start and end.
			likely.runningReleases = append(likely.runningReleases,
				gpuRelease{at: max(x.booking.From, es.Now), group: i}, gpuRelease{at: x.booking.To, group: i})
		}
		if x.claimedUntil != 0 && x.claimedUntil < state.Never {
			likely.runningReleases = append(likely.runningReleases, gpuRelease{at: x.claimedUntil, group: i})
		}
		if r := x.reservation; r != nil && r.At < state.Never {
			likely.runningReleases = append(likely.runningReleases, gpuRelease{at: max(r.At, es.Now), group: i, atLimit: es.awaitsLimit(r)})
		}
	}
	late.runningReleases = slices.Clone(likely.runningReleases)

	// Add a release for each GPU slice that is allocated in the pool.
	for _, l := range es.leases.ByKey { // map order is irrelevant: sorted below
		median, p90 := es.timeToRelease(l)
		unknownLength := es.hasUnknownLength(l)
		if es.placer.Reclaimable(l) {
			median, p90, unknownLength = time.Second, time.Second, false
		} else if l.OwningTask.IsModelWorker() && es.pools.HasFloor(p) { // It stays.
			continue
		}
		for _, part := range l.Parts {
			if part.Phase == state.PhaseFreed || len(part.Slices) == 0 || es.HostAt(part.Host).Pool != p.Name {
				continue
			}
			for _, s := range part.Slices {
				m := es.Cluster.ModelOf(s.GPU)
				release := gpuRelease{model: m, milli: s.Milli, group: groupOf[s.GPU], atLimit: unknownLength}
				likely.addRelease(median, release)
				late.addRelease(p90, release)
				likely.hasUnknownLengths = likely.hasUnknownLengths || unknownLength
			}
		}
	}
	es.addQueue(p, likely, late)
	slices.SortFunc(likely.runningReleases, gpuRelease.compare)
	slices.SortFunc(late.runningReleases, gpuRelease.compare)
	return likely, late
}

// maxClaimEnds bounds the groups of claimed GPUs, because each slows the simulation. Further claims count as endless.
const maxClaimEnds = 16

// gpuGroups groups a pool's GPUs by their next booking, claims and reservation, and maps each GPU to its group.
func (es *Estimator) gpuGroups(p *state.Pool) (all []gpuGroup, groupOf map[int]int) {
	all, groupOf = []gpuGroup{{}}, map[int]int{}
	for _, b := range slices.SortedStableFunc(slices.Values(es.bookings.All()), func(a, b *calendar.Entry) int { return cmp.Compare(a.From, b.From) }) {
		if b.Pool != p.Name || es.Now >= b.To {
			continue
		}
		for _, n := range es.bookings.KeptGPUs(b) {
			if groupOf[n] == 0 { // No earlier booking has this GPU.
				groupOf[n] = len(all)
			}
		}
		all = append(all, gpuGroup{booking: b})
	}
	type lentPart struct {
		group int
		until work.Time
	}
	groupOfPart := map[lentPart]int{}
	for _, n := range slices.Sorted(maps.Keys(es.leases.ParkedTasksByGPU)) {
		if !es.leases.IsClaimed(n) {
			continue
		}
		part := lentPart{groupOf[n], state.Never}
		if len(groupOfPart) < maxClaimEnds {
			part.until = es.placer.ClaimedUntil(n)
		}
		if groupOfPart[part] == 0 {
			groupOfPart[part] = len(all)
			all = append(all, gpuGroup{booking: all[part.group].booking, claimedUntil: part.until})
		}
		groupOf[n] = groupOfPart[part]
	}
	for _, r := range p.Reservations {
		split := map[int]int{} // maps a group to the new group for its reserved GPUs
		for _, n := range slices.Compact(slices.Sorted(slices.Values(state.GPUsOf(r.Parts)))) {
			if split[groupOf[n]] == 0 {
				split[groupOf[n]] = len(all)
				all = append(all, gpuGroup{booking: all[groupOf[n]].booking, reservation: r, claimedUntil: all[groupOf[n]].claimedUntil})
			}
			groupOf[n] = split[groupOf[n]]
		}
	}
	for i := range all {
		all[i].free = make([]int, max(len(es.Cluster.Models()), 1)) // An empty release has model 0.
	}
	return all, groupOf
}

// timeToRelease is the median and p90 time until a lease is free; 0 means possibly never.
func (es *Estimator) timeToRelease(l *state.Lease) (median, p90 time.Duration) {
	switch end := es.LongTermination(l); {
	case end.Until != 0:
		return end.Until.Sub(es.Now), end.Until.Sub(es.Now)
	case l.Closing:
		return es.Grace(l.OwningTask), es.Grace(l.OwningTask)
	case l.OwningTask.Spec.IsExternalLease():
		return 0, 0
	}
	median, p90 = es.runTimeOrLimit(l.OwningTask, es.predictor.TimeLeft(l.OwningTask))
	// A task that backfilled a reservation can be preempted when that reservation starts.
	if b := l.OwningTask.Backfill; es.Tasks[b.For] != nil && es.Tasks[b.For].Reservation() != nil && es.BorrowsFrom(l, es.Tasks[b.For]) {
		limit := max(b.Until.Sub(es.Now), 0) + es.Grace(l.OwningTask)
		median = min(cmp.Or(median, limit), limit)
		p90 = min(cmp.Or(p90, limit), limit)
	}
	return median, p90
}

// runTimeOrLimit returns the median and p90 of a forecast that is backed by evidence, and otherwise the time left until
// the task's time limit. Both are 0 if neither is known.
func (es *Estimator) runTimeOrLimit(t *state.Task, f forecast.Forecast) (median, p90 time.Duration) {
	if f.HasEvidence() {
		return f.P50, f.P90
	}
	if end := es.LatestReleaseTime(t); end < state.Never {
		return end.Sub(es.Now), end.Sub(es.Now)
	}
	return 0, 0
}

func (sim *simulation) addRelease(after time.Duration, r gpuRelease) {
	if after > 0 {
		r.at = sim.now.Add(after)
		sim.runningReleases = append(sim.runningReleases, r)
	}
}

// addQueue adds the head of the queue to both simulations, in the expected order.
func (es *Estimator) addQueue(p *state.Pool, likely, late *simulation) {
	requests := map[*queue.SubQueue]*subQueueRequest{}
	groups := slices.Clone(likely.groups) // A simulation ends their reservations as it runs.
	windows := map[*state.Reservation]filter.Window{}
	for _, r := range p.BackfillReservations() {
		windows[r] = es.backfill.WindowOf(r)
	}
	for t := range NewExpectedOrder(es.pools, p).WithReservations() {
		if len(likely.queue) == MaxEstimates {
			return
		}
		subQueue := p.Queue.SubQueue(t.SubQueueKey)
		request := requests[subQueue]
		// A task that restarts for a resize or a move is blocked until its old slices are free. The rest of its sub-queue
		// is not, so such a task neither reads nor fills the cache of requests.
		if request == nil || es.AwaitsOldSlices(t) {
			r := p.RequestOf(t)
			request = &subQueueRequest{milli: es.Cluster.MinMilli(p.Name, r), models: es.Cluster.CandidateModels(p.Name, r)}
			feasible := request.milli > 0 && es.Cluster.Feasible(p.Name, r, true /* onlyUsable */)
			request.blocked = feasible && (es.BlockedByLatencyReserve(t) || es.placer.WhyBlocked(t).Code != "")
			request.unschedulable = !feasible || request.blocked
			if !request.unschedulable && len(requests) < maxBoundSearches {
				request.hostFreeAt = es.addHostRelease(t, likely, late)
			}
		}
		if !es.AwaitsOldSlices(t) {
			requests[subQueue] = request
		}

		predicted := es.predictor.QueuedRunTime(t)
		median, p90 := es.runTimeOrLimit(t, predicted)
		x := queuedTask{subQueueRequest: request, task: t, runTime: work.Time(median), runsToLimit: !isPrediction(predicted)}
		x.latestOn = onDemand(len(groups), func(i int) latestStart {
			defer state.TryShortestLimit(t)()
			r := groups[i].reservation
			latest := latestStart{beforeBooking: state.Never, asBackfill: es.latestBackfill(t, r, windows[r])}
			if b := groups[i].booking; b != nil && b.Tenant != t.Tenant() {
				latest.beforeBooking = min(es.placer.LatestStart(t, b), b.From-1)
			}
			return latest
		})
		if r := t.Reservation(); r != nil {
			x.notBefore = r.ExpectedAt(es.Now)
		}
		if r := t.Reservation(); r == nil || !r.Preempts() {
			x.notBefore = max(x.notBefore, request.hostFreeAt)
		}
		likely.queue = append(likely.queue, x)
		x.runTime = work.Time(p90)
		late.queue = append(late.queue, x)
	}
}

// latestBackfill is the last time at which t may start on the GPUs of a reservation, which may be
// nil. It is 0 if t must wait for the reservation's task.
func (es *Estimator) latestBackfill(t *state.Task, r *state.Reservation, w filter.Window) work.Time {
	switch {
	case r == nil || r.Task == t.ID || !r.Preempts() && es.pools.MayTakeReservationOf(t, r):
		return state.Never // There is no deadline.
	case r.Preempts(): // GPUs that are freed by preemption go only to the preemptor.
		return 0
	}
	_, last := es.backfill.TermsFor(t, w)
	return last
}
