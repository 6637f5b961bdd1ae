package control

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file decides which ended tasks leave the history, so that one tenant's tasks do not push out another's recent
// results. A pass scans all ended tasks, and runs about once for each tenth of Config.KeepEnded that ends.

const (
	recentResults = 7 * 24 * time.Hour // older tasks go before anyone's newer results
	waiterGrace   = 10 * time.Second   // for a waiting client to read how its task ended
	arrayGrace    = 24 * time.Hour     // to fetch the results of an array, which all go at once
	unseenGrace   = 3 * 24 * time.Hour // to learn, even after a weekend, why tasks never ran
)

// endedGroup is what is purged as a whole: one task, or an array, whose result depends on every task.
type endedGroup struct {
	last     *state.Task // the one that ended last
	position int         // of last, in TaskStore.Ended
	size     int         // ended tasks
	ran      bool        // some task may have left output
	busy     bool        // some task still holds resources or has a pending webhook
	unseen   bool        // it ended without running, and not because somebody cancelled it
	allowed  bool        // it is within the allowance for unseen groups
	chosen   bool
}

// PostponedPurge describes the tasks that were chosen, but cannot be purged yet.
type PostponedPurge struct {
	tasks int
	until work.Time
}

func groupID(t *state.Task) work.TaskID { return cmp.Or(t.Array, t.ID) }

// EnforceRetention purges ended tasks once their number exceeds Config.KeepEnded by 10%. If a chosen task cannot be
// purged yet, no other goes in its place.
func (tc *Tasks) EnforceRetention() {
	if tc.Now >= tc.Postponed.until {
		tc.Postponed.tasks = 0
	}
	keep, ended := tc.Cfg.KeepEnded, tc.taskStore.Ended
	if len(ended) <= keep+keep/10+tc.Postponed.tasks {
		return
	}
	groups := tc.endedGroups()
	excess := len(ended) - keep
	tc.allowUnseen(groups)
	tc.choosePurged(groups, excess)

	tc.Postponed = PostponedPurge{until: state.Never}
	due := map[work.TaskID]bool{}
	for _, g := range groups {
		if !g.chosen {
			continue
		}
		switch at := tc.purgeableAt(g); {
		case at <= tc.Now:
			due[groupID(g.last)] = true
			excess -= g.size
		case g.busy && g.size == 1: // It can go at any moment, so it does not put off the next pass.
		default:
			tc.Postponed = PostponedPurge{tc.Postponed.tasks + g.size, min(tc.Postponed.until, at)}
		}
	}
	tc.Postponed.tasks = min(tc.Postponed.tasks, max(excess, 0))
	tc.purge(due, false /* onRequest */)
}

// purge deletes groups, given by groupID, from the history.
func (tc *Tasks) purge(groups map[work.TaskID]bool, onRequest bool) {
	if len(groups) > 0 {
		ids := slices.DeleteFunc(slices.Clone(tc.taskStore.Ended), func(id work.TaskID) bool { return !groups[groupID(tc.Tasks[id])] })
		tc.Emit(state.TasksPurged{Tasks: ids, OnRequest: onRequest})
	}
}

// RemoveEnded purges each group whose tasks are all among ids.
func (tc *Tasks) RemoveEnded(ids []work.TaskID) {
	named := map[work.TaskID]int{}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		if t := tc.Tasks[id]; t != nil && t.HasEnded() && !t.OnEndPending() {
			named[groupID(t)]++
		}
	}
	due := map[work.TaskID]bool{}
	for _, g := range tc.endedGroups() {
		size := 1
		if g.last.Array != 0 {
			size = len(tc.Arrays[g.last.Array].Tasks)
		}
		if named[groupID(g.last)] == size && !g.busy {
			due[groupID(g.last)] = true
		}
	}
	tc.purge(due, true /* onRequest */)
}

// endedGroups returns the groups in the order in which they ended.
func (tc *Tasks) endedGroups() []*endedGroup {
	storage := make([]endedGroup, len(tc.taskStore.Ended)) // This spares each group an allocation of its own.
	groups := make([]*endedGroup, 0, len(storage))
	arrays := map[work.TaskID]*endedGroup{}
	for i, id := range slices.Backward(tc.taskStore.Ended) {
		t := tc.Tasks[id]
		g := arrays[t.Array]
		if g == nil {
			storage[i] = endedGroup{last: t, position: i}
			g = &storage[i]
			groups = append(groups, g)
		}
		if t.Array != 0 {
			arrays[t.Array] = g
		}
		g.size++
		g.ran = g.ran || t.StartedAt != 0
		g.unseen = !g.ran && (g.unseen || t.Reason.Code != work.Cancelled)
		g.busy = g.busy || t.NewestLease != nil || t.WebhookPending()
	}
	slices.Reverse(groups)
	return groups
}

// allowUnseen marks up to Config.KeepEnded unseen tasks, whose grace period no later tasks cut short. If there are more,
// the tenant that has the most loses its oldest.
func (tc *Tasks) allowUnseen(groups []*endedGroup) {
	var unseen []*endedGroup
	excess := -tc.Cfg.KeepEnded
	for _, g := range groups {
		if g.unseen && tc.Now < g.last.Ended.Add(unseenGrace) {
			unseen = append(unseen, g)
			excess += g.size
		}
	}
	chooseFromLargestTenant(unseen, excess)
	for _, g := range unseen {
		g.allowed = !g.chosen
		g.chosen = false
	}
}

// choosePurged marks groups of at least excess tasks: those that never ran, then old ones, then the largest tenant's.
func (tc *Tasks) choosePurged(groups []*endedGroup, excess int) {
	excess = chooseFromLargestTenant(tc.neverRan(groups), excess)
	for _, g := range groups {
		if excess > 0 && !g.chosen && !tc.isRecent(g) {
			g.chosen = true
			excess -= g.size
		}
	}
	chooseFromLargestTenant(groups, excess)
}

func (tc *Tasks) isRecent(g *endedGroup) bool { return tc.Now.Sub(g.last.Ended) <= recentResults }

// neverRan returns the groups that never ran, oldest first. It leaves out each tenant's latest few for each reason,
// because why a lone task expired is a result too.
func (tc *Tasks) neverRan(groups []*endedGroup) (out []*endedGroup) {
	type kind struct {
		tenant string
		reason work.Code
	}
	allowance := max(tc.Cfg.KeepEnded/100, 1)
	spared := map[kind]int{}
	for _, g := range slices.Backward(groups) {
		switch k := (kind{g.last.Tenant(), g.last.Reason.Code}); {
		case g.ran:
		case tc.isRecent(g) && spared[k]+g.size <= allowance:
			spared[k] += g.size
		default:
			out = append(out, g)
		}
	}
	slices.Reverse(out)
	return out
}

// chooseFromLargestTenant keeps marking the oldest group of the tenant that has the most unmarked tasks in groups. It
// returns what is left of excess.
func chooseFromLargestTenant(groups []*endedGroup, excess int) int {
	type history struct {
		groups []*endedGroup
		tasks  int
	}
	var all []*history
	byTenant := map[string]*history{}
	for _, g := range groups {
		if g.chosen {
			continue
		}
		h := byTenant[g.last.Tenant()]
		if h == nil {
			h = &history{}
			byTenant[g.last.Tenant()] = h
			all = append(all, h)
		}
		h.groups = append(h.groups, g)
		h.tasks += g.size
	}
	for excess > 0 && len(all) > 0 {
		largest := slices.MaxFunc(all, func(a, b *history) int {
			return cmp.Or(a.tasks-b.tasks, b.groups[0].position-a.groups[0].position)
		})
		g := largest.groups[0]
		g.chosen = true
		excess -= g.size
		largest.tasks -= g.size
		largest.groups = largest.groups[1:]
		if largest.tasks == 0 {
			all = slices.DeleteFunc(all, func(h *history) bool { return h == largest })
		}
	}
	return excess
}

// purgeableAt returns when a chosen group may go, or when to look again.
func (tc *Tasks) purgeableAt(g *endedGroup) work.Time {
	isArray := g.last.Array != 0
	switch {
	case isArray && g.size < len(tc.Arrays[g.last.Array].Tasks): // It has unfinished tasks.
		return tc.Now.Add(arrayGrace)
	case g.busy:
		return tc.Now.Add(waiterGrace)
	case !g.allowed && g.position < len(tc.taskStore.Ended)-tc.Cfg.KeepEnded: // This bounds the tasks that are in a grace period.
		return tc.Now
	case g.unseen:
		return g.last.Ended.Add(unseenGrace)
	case isArray && g.ran:
		return g.last.Ended.Add(arrayGrace)
	}
	return g.last.Ended.Add(waiterGrace)
}
