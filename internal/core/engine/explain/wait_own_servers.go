package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A server within its tenant's guarantee may pass that tenant's wide task (passesOwnGang). It never ends, so it can then
// block that task for good. The tenant can end that by itself, if it is told. Notebooks and leases count as servers here.

// OwnServers is the servers of a queued task's own tenant, without whose end that task cannot start.
type OwnServers struct {
	Tasks    []*state.Task
	areAlone bool // no other endless task is in its way
}

// OwnServersInTheWay finds the OwnServers of a task that needs several GPUs. Any other task takes the next free one.
func (ex *Explainer) OwnServersInTheWay(t *state.Task) OwnServers {
	holdsGPUs := ex.quota.Usage(t.Tenant()).Milli > 0
	if !holdsGPUs || !t.InQueue || t.IsModelWorker() || t.Reservation() != nil || ex.MinMilli(t) <= 1000 {
		return OwnServers{}
	}
	isOwnServer := func(l *state.Lease) bool {
		return l.Tenant() == t.Tenant() && !ex.RunsToCompletion(l.OwningTask) && ex.Blocks(l, t) && ex.Now >= ex.EndlessFrom(l)
	}
	var all []*state.Task
	for _, l := range ex.leases.ByKey { // map order is irrelevant: sorted below
		if isOwnServer(l) {
			all = append(all, l.OwningTask)
		}
	}
	if len(all) == 0 {
		return OwnServers{}
	}
	slices.SortFunc(all, func(a, b *state.Task) int { return int(a.ID) - int(b.ID) })

	// A long job ends some day, and a borrower of t's guarantee is preempted. Only the others stay, and maybe its own servers.
	endIf := func(ownServersEnd bool) func(*state.Lease) work.Time {
		ends := map[*state.Lease]work.Time{} // A search asks for each GPU, and a forecast is slow.
		return func(l *state.Lease) work.Time {
			end, isKnown := ends[l]
			if isKnown {
				return end
			}
			end = ex.backfill.ExpectedEnd(l)
			isReclaimed := ex.pools.WithinGuarantee(t) && ex.placer.BorrowsGuaranteeOf(t, l)
			if ex.RunsToCompletion(l.OwningTask) || isReclaimed || ownServersEnd && isOwnServer(l) {
				end = min(end, state.Someday)
			}
			ends[l] = end
			return end
		}
	}
	overLimit := ex.serversOverLimit(all, t)
	if len(overLimit) == 0 && ex.placer.WhyBlocked(t).Code != "" {
		return OwnServers{}
	}
	_, at := ex.FitAtLast(t, endIf(false /* ownServersEnd */), filter.ByLimit)
	var inTheWay []work.TaskID
	if at == state.Never {
		var parts []work.Part
		parts, at = ex.FitAtLast(t, endIf(true /* ownServersEnd */), filter.ByLimit)
		inTheWay = ex.backfill.EndlessOn(t, parts)
	}
	all = slices.DeleteFunc(all, func(x *state.Task) bool { return !slices.Contains(inTheWay, x.ID) && !slices.Contains(overLimit, x) })
	return OwnServers{all, len(all) > 0 && at < state.Never && ex.placer.Guarantees.WhyForbiddenBySize(t).Code == ""}
}

// FitAtLast is like Backfill.FitAlone, once bookings and parks are over.
func (ex *Explainer) FitAtLast(t *state.Task, end func(*state.Lease) work.Time, lifted ...filter.Obstacle) ([]work.Part, work.Time) {
	return ex.backfill.FitAlone(t, end, append(lifted, filter.ByBooking, filter.ByParkedTask)...)
}

// serversOverLimit lists the newest of these running tasks, as many as must end for t to be within its tenant's limits.
func (ex *Explainer) serversOverLimit(servers []*state.Task, t *state.Task) []*state.Task {
	total := state.Demand(t.Request(), ex.MinMilli(t))
	if !ex.quota.CanHold(t.Tenant(), t.Pool.Name, total) {
		return nil
	}
	for i, server := range servers {
		total = total.Plus(state.Demand(server.Request(), server.CurrentLease.Milli()))
		if !ex.quota.CanHold(t.Tenant(), t.Pool.Name, total) {
			return slices.Clone(servers[i:])
		}
	}
	return nil
}

// describe is a clause for a reason, or "".
func (s OwnServers) describe() string {
	if len(s.Tasks) == 0 {
		return ""
	}
	return "; it cannot start beside its own tenant's " + s.names() + ", whose end is not in sight, so later tasks may pass it"
}

// names lists the servers as their users know them: a pod by its workload, as in Deployment/chat.
func (s OwnServers) names() string {
	const maxNamed = 5
	var names []string
	for _, t := range s.Tasks {
		name := fmt.Sprint("task ", t.ID)
		if t.Spec.AdoptedWorkload != "" && t.Spec.Name != "" {
			name = t.Spec.Name
		}
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) > maxNamed {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
	}
	return strings.Join(names, ", ")
}
