package query

import (
	"errors"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Lease returns an external lease: GPUs granted to a process that gpupool does not run.
func (r Reader) Lease(scope Scope, id work.TaskID) (apitype.Lease, error) {
	st := r.lock()
	defer st.Unlock()
	t, err := st.findTask(scope, id)
	if err != nil || !t.Spec.IsExternalLease() {
		return apitype.Lease{}, LeaseNotFound(id)
	}
	out := st.leaseToAPI(t)
	if t.IsQueued() {
		out.Reason = reasonToAPI(st.ReasonFor(t, engine.Viewer{Role: work.RoleTenant}))
	}
	return out, nil
}

// LeaseNotFound is the error for a lease that is unknown or out of scope.
func LeaseNotFound(id work.TaskID) error {
	return work.NotFoundf("lease %d not found; ended leases are retained for a limited time", id)
}

// Leases returns up to limit external leases from ID first on, plus one if there are more. states is as in
// TaskFilter.
func (r Reader) Leases(scope Scope, states []string, first uint64, limit int) (leases []apitype.Lease) {
	wanted := parseStates(states)
	st := r.lock()
	defer st.Unlock()
	for t := range st.TasksAfter(idBefore(first)) {
		if t.Spec.IsExternalLease() && scope.includesTask(t) && wanted[t.State] {
			leases = append(leases, st.leaseToAPI(t))
		}
		if len(leases) > limit {
			break
		}
	}
	return leases
}

// leaseToAPI converts an external lease. The engine represents it as a task, whose Lease is nil while it has no
// allocation.
func (st *State) leaseToAPI(t *engine.Task) apitype.Lease {
	out := apitype.Lease{
		ID:        uint64(t.ID),
		Name:      t.Spec.Name,
		Tenant:    t.Tenant(),
		Pool:      t.Spec.Pool,
		Request:   t.Spec.Request.String(),
		State:     string(t.State),
		Reason:    reasonToAPI(t.Reason),
		Epoch:     t.Epoch,
		Devices:   []string{},
		GivesBack: t.Spec.Revocable, // The client releases the lease when it is preempted.
		First:     uint64(t.Array),  // With optional members, this is the lease that has the required ones.
	}
	l := t.Lease()
	if l == nil {
		return out
	}
	out.Members = st.membersToAPI(l)
	out.Enforcement = string(l.Enforcement())
	out.Borrowed = st.DescribeBorrowing(t)
	out.Recalled = l.ReleaseRequested // It is being preempted, and cannot be renewed.
	if t.IsRunning() && !l.Closing {
		out.Expires = OptionalTime(l.ExpiresAt())
		for _, p := range l.Parts {
			out.Devices = append(out.Devices, p.Devices...)
		}
	}
	return out
}

// PlanRenewal returns the event that renews the listed leases, without those that are out of scope.
// Each apitype.Held identifies a client's lease by its ID and its epoch, which is a fencing token.
func (r Reader) PlanRenewal(scope Scope, leases []apitype.Held) (ev engine.RenewAll) {
	st := r.lock()
	defer st.Unlock()
	for _, l := range leases {
		if t, err := st.findTask(scope, work.TaskID(l.ID)); err == nil {
			ev.Leases = append(ev.Leases, engine.Renew{Task: t.ID, Epoch: l.Epoch, Load: l.Load})
		}
	}
	return ev
}

// RenewalResults returns the result of a renewal for each lease, given the engine's rejections.
func (r Reader) RenewalResults(scope Scope, leases []apitype.Held, renewErrs map[work.TaskID]error) (out apitype.Renewed) {
	st := r.lock()
	defer st.Unlock()
	for _, l := range leases {
		out.Leases = append(out.Leases, st.renewalResult(scope, l, renewErrs[work.TaskID(l.ID)]))
	}
	return out
}

// renewalResult returns a lease's expiry after a renewal, or the reason why it was not renewed.
// If the lease is being preempted, the result has Recalled set, and Expires is the deadline for releasing it. renewErr
// is the engine's error for this lease, if any.
func (st *State) renewalResult(scope Scope, h apitype.Held, renewErr error) apitype.Term {
	out := apitype.Term{ID: h.ID}
	t, lookupErr := st.findTask(scope, work.TaskID(h.ID))
	isCurrent := lookupErr == nil && t.Lease() != nil && t.Lease().MatchesEpoch(h.Epoch)
	// A task that gpupool runs still gets its deadline while it is being stopped. An external lease does not.
	if isCurrent && (!t.Lease().Closing || !t.Spec.IsExternalLease()) {
		l := t.Lease()
		out.Expires = OptionalTime(l.ExpiresAt())
		if deadline, cause, preempted := st.PreemptionNotice(l); preempted {
			out.Expires = OptionalTime(deadline)
			out.Recalled = true
			out.Reason = new(reasonToAPI(cause))
		}
		return out
	}
	if lookupErr != nil {
		renewErr = LeaseNotFound(work.TaskID(h.ID))
	}
	failure, ok := errors.AsType[*work.Error](renewErr)
	if !ok { // The renewal succeeded, but the lease has ended since.
		out.Reason = new(reasonToAPI(t.Reason))
		return out
	}
	out.Reason = &apitype.Reason{Code: string(failure.Code), Message: failure.Msg}
	return out
}
