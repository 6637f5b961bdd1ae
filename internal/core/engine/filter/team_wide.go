package filter

import (
	"cmp"
	"iter"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A sweep takes each GPU of its team's limit as it becomes free, so a wider task of that team would never start. What is left
// of the limit is therefore kept for a wide task that is ahead, and so is what is left of the guarantee. No GPU is kept, so other
// parties lose nothing.
//
// Nothing is kept for a task that would have to wait for the end of a notebook, a server or a very long job.

// wideTasks caches what the rule needs, until the next fact or the next time. It holds nothing that a trial can change.
type wideTasks struct {
	facts   uint64 // 1 + Env.FactsApplied
	now     work.Time
	byTeam  map[string][]*contender // the first task of each sub-queue for whole GPUs, widest first
	endless []*state.Lease          // computed on first use
	isKnown bool                    // of endless
}

// contender is a task's place among those of its team.
type contender struct {
	task  *state.Task
	milli int

	isRanked bool       // the rest is computed on first use
	rank     queue.Rank // without what its team as a whole has used, or is guaranteed
	used     float64    // see quota.Ledger.UsedMilliPerWeight
}

func (pl *Placer) ranked(c *contender) *contender {
	if c.isRanked {
		return c
	}
	t := c.task
	c.rank = queue.Rank{Class: queue.BelowShare, SortKey: pl.Now, ID: t.ID}
	c.used, c.isRanked = pl.Quota.UsedMilliPerWeight(pl.Now, t.Tenant()), true
	if t.InQueue { // Views also ask about tasks that were never submitted.
		c.rank.SortKey, c.rank.InTeam = t.SortKey, t.Pool.Shares.ClassInTeam(pl.Now, t.Tenant(), 0)
	}
	if t.HasRestrictedPriority() {
		c.rank.Class = queue.RestrictedHigh
	}
	return c
}

// isAheadOf reports whether the limit is kept for c from a narrower task. Ranks alone would not do, because older sweeps of
// several members take turns at being below their shares. But whoever passes c soon has used more than c's tenant.
func (c *contender) isAheadOf(o *contender) bool {
	switch {
	case c.rank.Class != o.rank.Class:
		return c.rank.Class < o.rank.Class
	case c.task.Tenant() == o.task.Tenant():
		return cmp.Or(cmp.Compare(c.rank.SortKey, o.rank.SortKey), cmp.Compare(c.rank.ID, o.rank.ID)) < 0
	}
	return c.used < o.used || c.task.Pool == o.task.Pool && c.rank.Before(o.rank)
}

// whyKeptForWideTask checks a team's limit on all GPUs if key is "", or else its limits on the GPU model with that key.
func (pl *Placer) whyKeptForWideTask(entry string, t *state.Task, key string, needMilli int) work.Reason {
	if !work.IsTeam(entry) || needMilli == 0 || t.Reservation() != nil {
		return work.Reason{}
	}
	for limit := range pl.Quota.GPULimits(entry, key) { // The order is irrelevant: all give the same reason.
		if pl.isKept(entry, limit, t, needMilli) {
			pl.TimesKept++
			return work.WaitLimit.Reasonf("what is left of the quota limit of %s is kept for a wider task of that team, which is ahead",
				work.DescribeHolder(entry))
		}
	}
	return work.Reason{}
}

func (pl *Placer) isKept(team string, limit quota.GPULimit, t *state.Task, needMilli int) bool {
	left := limit.Most - limit.Held
	for wide, isAhead := range pl.widerThan(team, t, needMilli, left) {
		// A task that the limit allows, but that is neither first nor next, may be waiting for something that never ends.
		isDue := isAhead && (wide.milli > left || pl.isFirstOrNext(wide.task, t))
		if (isDue || wide.task.Reservation() != nil && !pl.Pools.HasRightOver(t, wide.task)) && pl.waitsFor(team, limit, wide) {
			return true
		}
	}
	return false
}

// whyGuaranteeKeptForWideTask stops a task that would use its team's guarantee to take GPUs before a wide one. It may have
// GPUs that are free.
func (pl *Placer) whyGuaranteeKeptForWideTask(t *state.Task) work.Reason {
	if !pl.Quota.AnyGuarantee() {
		return work.Reason{}
	}
	team := pl.Quota.TeamOf(t.Tenant())
	if team == "" || t.Reservation() != nil || len(t.Pool.Reservations) == 0 || !pl.Pools.WithinGuarantee(t) || len(pl.ownBookedGPUs(t)) > 0 {
		return work.Reason{}
	}
	guarantee := pl.guaranteeAsLimit(team)
	for wide, isAhead := range pl.widerThan(team, t, pl.MinMilli(t), guarantee.Most-guarantee.Held) {
		if isAhead && wide.task.Pool == t.Pool && pl.isFirstOrNext(wide.task, t) && pl.waitsFor(team, guarantee, wide) {
			if pl.Find(t, pl.Query(t)) != nil {
				break
			}
			pl.TimesKept++
			return work.WaitLimit.Reasonf("what is left of the guaranteed quota of %s is kept for a wider task of that team, which is ahead",
				work.DescribeHolder(team))
		}
	}
	return work.Reason{}
}

func (pl *Placer) guaranteeAsLimit(team string) quota.GPULimit {
	return quota.GPULimit{Most: quota.Allowance(pl.Quota.Guarantee(team)), Held: pl.Quota.Charged(team).BlockedMilli}
}

// MayPassWideTasks reports whether t could start or become first, where a wide task of its team could too.
func (pl *Placer) MayPassWideTasks(t *state.Task) bool {
	if len(t.Pool.Reservations) > 0 && !pl.Pools.WithinGuarantee(t) && pl.AllClaimed(t, t.Pool.BackfillReservations()) {
		return false
	}
	team := pl.Quota.TeamOf(t.Tenant())
	limit := pl.Quota.LimitMilli(team)
	hasRoomForAGPU := limit == 0 || pl.Quota.Charged(team).BlockedMilli+1000 <= quota.Allowance(limit)
	return hasRoomForAGPU && pl.WhyBlocked(t).Code == ""
}

// WideTasksAhead lists the tasks that must get their chance of a reservation before t. They rank behind it, but t would use
// up quota that their team has kept for them.
func (pl *Placer) WideTasksAhead(t *state.Task) (ahead []*state.Task) {
	team := pl.Quota.KeepingTeamOf(t.Tenant())
	if team == "" || t.Reservation() != nil || !t.IsQueued() || t.Spec.Request.NeedsNoGPU() {
		return nil
	}
	needMilli := pl.MinMilli(t)
	limits := slices.AppendSeq([]quota.GPULimit{pl.guaranteeAsLimit(team)}, pl.Quota.GPULimits(team, ""))
	if pl.Quota.HasModelLimits(team) {
		for _, m := range pl.Cluster.CandidateModels(t.Pool.Name, t.Request()) {
			limits = slices.AppendSeq(limits, pl.Quota.GPULimits(team, pl.Cluster.ModelAt(m).Key))
		}
	}
	for _, limit := range limits {
		if limit.Most <= needMilli {
			continue
		}
		for wide, isAhead := range pl.widerThan(team, t, needMilli, limit.Most-limit.Held) {
			if isAhead && wide.milli <= limit.Most && wide.task.Pool == t.Pool && wide.task.Reservation() == nil {
				ahead = append(ahead, wide.task)
			}
		}
	}
	slices.SortFunc(ahead, func(a, b *state.Task) int { return cmp.Compare(a.ID, b.ID) })
	return slices.Compact(ahead)
}

// widerThan yields a team's tasks that are wider than t, and that would not fit in what is left once t has started. With each,
// it yields whether that is ahead of t.
func (pl *Placer) widerThan(team string, t *state.Task, needMilli, left int) iter.Seq2[*contender, bool] {
	return func(yield func(*contender, bool) bool) {
		own := contender{task: t, milli: needMilli}
		for _, wide := range pl.wideTasks().byTeam[team] {
			if wide.milli <= max(left-needMilli, needMilli) {
				return
			}
			if wide.task.ID != t.ID && !yield(wide, pl.ranked(wide).isAheadOf(pl.ranked(&own))) {
				return
			}
		}
	}
}

// isFirstOrNext reports whether a wide task has a reservation, or cannot have one yet because other tasks of t's pool do.
func (pl *Placer) isFirstOrNext(wide, t *state.Task) bool {
	return wide.Reservation() != nil ||
		wide.Pool == t.Pool && wide.Spec.Request.QuotaOnlyMilli == 0 && pl.AllClaimed(wide, wide.Pool.BackfillReservations())
}

// waitsFor reports whether a wide task could start some day if enough of one limit or the guarantee of its team were left.
func (pl *Placer) waitsFor(team string, limit quota.GPULimit, wide *contender) bool {
	t := wide.task
	isStopped := pl.Quota.WhyOverLimit(t.Tenant(), pl.DemandOf(t)).Code != "" || pl.whyArrayIsFull(t).Code != "" ||
		pl.overcharge(t.Tenant(), t).Reason.Code != "" || pl.Quota.Tenant(t.Tenant()).FillsDisk || pl.AwaitsMaintenance(t)
	isTooLarge := pl.Quota.CheckSize(t.Tenant(), t.Pool.Name, pl.DemandOf(t), 0 /* sharedGPUs */, nil /* models */) != nil ||
		t.MilliReservedForInference() > 0 && wide.milli > pl.TrainingCapacity(t.Pool)
	if isStopped || isTooLarge || !pl.Cluster.Feasible(t.Pool.Name, t.Request(), true /* onlyUsable */) || !pl.needsKind(team, limit.Kind, wide) {
		return false
	}
	ofTeam, inPool := pl.endlessMilli(team, limit.Kind, t.Pool)
	capacity, _, _ := pl.Cluster.Capacity(t.Pool.Name)
	poolHasRoom := wide.milli <= capacity-inPool || pl.Quota.Guarantee(team) >= wide.milli+ofTeam // It then preempts others.
	return poolHasRoom && wide.milli <= limit.Most-ofTeam && pl.Guarantees.WhyForbiddenBySize(t).Code == ""
}

// needsKind reports whether a wide task may use GPUs of a kind, and its team's limits leave it no other. "" stands for all.
func (pl *Placer) needsKind(team, kind string, wide *contender) (mayUse bool) {
	t := wide.task
	if t.Request().QuotaOnlyMilli > 0 {
		return kind == ""
	}
	for _, m := range pl.Cluster.CandidateModels(t.Pool.Name, t.Request()) {
		switch key := pl.Cluster.ModelAt(m).Key; {
		case !pl.Quota.MayEverUse(t.Tenant(), key, wide.milli) || pl.Quota.WhyOverModelLimit(t.Tenant(), key, wide.milli).Code != "":
		case kind == "" || work.IsKind(kind, key):
			mayUse = true
		case pl.Quota.WhyOverModelLimit(team, key, wide.milli).Code == "" && pl.isFeasibleOn(t, key):
			return false
		}
	}
	return mayUse
}

func (pl *Placer) isFeasibleOn(t *state.Task, key string) bool {
	r := t.Request()
	r.Models = []string{key}
	return pl.Cluster.Feasible(t.Pool.Name, r, true /* onlyUsable */)
}

func (pl *Placer) wideTasks() *wideTasks {
	if pl.wide.facts == 1+pl.FactsApplied && pl.wide.now == pl.Now {
		return &pl.wide
	}
	pl.wide = wideTasks{facts: 1 + pl.FactsApplied, now: pl.Now, byTeam: map[string][]*contender{}}
	for _, p := range pl.Pools.All {
		for sub := range p.Queue.AllSubQueues() { // map order is irrelevant: sorted below
			milli := sub.Request.Members * (1000*sub.Request.GPUs + sub.Request.QuotaOnlyMilli)
			if milli == 0 {
				continue
			}
			if team := pl.Quota.TeamOf(sub.Tenant); team != "" {
				pl.wide.byTeam[team] = append(pl.wide.byTeam[team], &contender{task: pl.Tasks[sub.First().ID], milli: milli})
			}
		}
	}
	for _, all := range pl.wide.byTeam { // map order is irrelevant: each is sorted alone
		slices.SortFunc(all, func(a, b *contender) int { return cmp.Or(b.milli-a.milli, cmp.Compare(a.task.ID, b.task.ID)) })
	}
	return &pl.wide
}

// endlessMilli is what notebooks, servers and very long jobs hold or have lent: those of a team on a kind of GPU, and those of
// all tenants in a pool. Model workers do not count, because they leave for a job.
func (pl *Placer) endlessMilli(team, kind string, p *state.Pool) (ofTeam, inPool int) {
	cache := pl.wideTasks()
	if !cache.isKnown {
		for _, l := range pl.Leases.ByKey { // map order is irrelevant: they are only summed
			if !l.OwningTask.IsModelWorker() && !l.Claim.Ended && pl.Now >= pl.EndlessFrom(l) {
				cache.endless = append(cache.endless, l)
			}
		}
		cache.isKnown = true
	}
	for _, l := range cache.endless {
		for _, part := range l.Parts {
			milli := part.Milli() + state.Milli(part.ParkedSlices)
			isOfKind := kind == "" || slices.ContainsFunc(slices.Concat(part.Slices, part.ParkedSlices), func(s work.Slice) bool {
				return work.IsKind(kind, pl.GPUAt(s.GPU).Model)
			})
			if isOfKind && pl.Quota.Covers(team, l.Tenant()) {
				ofTeam += milli
			}
			if pl.HostAt(part.Host).Pool == p.Name {
				inPool += milli
			}
		}
	}
	return ofTeam, inPool
}

// widestMilli is the most that an entry can keep for one task.
func (pl *Placer) widestMilli(entry string) int {
	if !work.IsTeam(entry) {
		return 0
	}
	if all := pl.wideTasks().byTeam[entry]; len(all) > 0 {
		return all[0].milli
	}
	return 0
}
