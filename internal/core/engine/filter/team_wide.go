package filter

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A sweep takes each GPU of its team's limit as it becomes free, so a wider task of that team would never start. What is left
// of the limit is therefore kept for a wide task that is ahead. No GPU is kept, so other parties lose nothing.
//
// Nothing is kept for a task that would have to wait for the end of a notebook, a server or a very long job.

// wideTasks caches what the rule needs, until the next fact or the next time. It holds nothing that a trial can change.
type wideTasks struct {
	facts   uint64 // 1 + Env.FactsApplied
	now     work.Time
	byTeam  map[string][]contender // the first task of each sub-queue for whole GPUs, widest first
	endless []*state.Lease         // computed on first use
	isKnown bool                   // of endless
}

// contender is a task's place among those of its team.
type contender struct {
	task  *state.Task
	milli int
	rank  queue.Rank // without what its team as a whole has used, or is guaranteed
	used  float64    // see quota.Ledger.UsedMilliPerWeight
}

func (pl *Placer) contenderOf(t *state.Task, milli int) contender {
	c := contender{t, milli, queue.Rank{Class: queue.BelowShare, SortKey: pl.Now, ID: t.ID}, pl.Quota.UsedMilliPerWeight(pl.Now, t.Tenant())}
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
func (c contender) isAheadOf(o contender) bool {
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
			return work.WaitLimit.Reasonf("what is left of the quota limit of %s is kept for a wider task of that team, which is ahead",
				work.DescribeHolder(entry))
		}
	}
	return work.Reason{}
}

func (pl *Placer) isKept(team string, limit quota.GPULimit, t *state.Task, needMilli int) bool {
	var own contender
	left := limit.Most - limit.Held
	for _, wide := range pl.wideTasks().byTeam[team] {
		if wide.milli <= max(left-needMilli, needMilli) {
			break
		}
		if own.task == nil {
			own = pl.contenderOf(t, needMilli)
		}
		// A task that the limit allows, but that is not first, may be waiting for something that never ends.
		isFirst := wide.task.Reservation() != nil
		if (isFirst || wide.milli > left && wide.isAheadOf(own)) && pl.waitsFor(team, limit, wide) {
			return true
		}
	}
	return false
}

// waitsFor reports whether a wide task could start some day if enough of one limit of its team were left.
func (pl *Placer) waitsFor(team string, limit quota.GPULimit, wide contender) bool {
	t := wide.task
	isStopped := pl.Quota.WhyOverLimit(t.Tenant(), pl.DemandOf(t)).Code != "" || pl.whyArrayIsFull(t).Code != "" ||
		pl.overcharge(t.Tenant(), t).Reason.Code != "" || pl.Quota.Tenant(t.Tenant()).FillsDisk || pl.AwaitsMaintenance(t)
	if isStopped || !pl.Cluster.Feasible(t.Pool.Name, t.Request(), true /* onlyUsable */) || !pl.needsKind(team, limit.Kind, wide) {
		return false
	}
	ofTeam, inPool := pl.endlessMilli(team, limit.Kind, t.Pool)
	capacity, _, _ := pl.Cluster.Capacity(t.Pool.Name)
	poolHasRoom := wide.milli <= capacity-inPool || pl.Quota.Guarantee(team) >= wide.milli+ofTeam // It then preempts others.
	return poolHasRoom && wide.milli <= limit.Most-ofTeam && pl.Guarantees.WhyForbiddenBySize(t).Code == ""
}

// needsKind reports whether a wide task may use GPUs of a kind, and its team's limits leave it no other. "" stands for all.
func (pl *Placer) needsKind(team, kind string, wide contender) (mayUse bool) {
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
	pl.wide = wideTasks{facts: 1 + pl.FactsApplied, now: pl.Now, byTeam: map[string][]contender{}}
	for _, p := range pl.Pools.All {
		for sub := range p.Queue.AllSubQueues() { // map order is irrelevant: sorted below
			milli := sub.Request.Members * (1000*sub.Request.GPUs + sub.Request.QuotaOnlyMilli)
			if team := pl.Quota.LimitedTeamOf(sub.Tenant); milli > 0 && team != "" {
				pl.wide.byTeam[team] = append(pl.wide.byTeam[team], pl.contenderOf(pl.Tasks[sub.First().ID], milli))
			}
		}
	}
	for _, all := range pl.wide.byTeam { // map order is irrelevant: each is sorted alone
		slices.SortFunc(all, func(a, b contender) int { return cmp.Or(b.milli-a.milli, cmp.Compare(a.task.ID, b.task.ID)) })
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

// HasWideTasks reports whether a limit of a team may be kept for one of its tasks.
func (pl *Placer) HasWideTasks() bool {
	return pl.Quota.AnyLimitedTeam() && len(pl.wideTasks().byTeam) > 0
}
