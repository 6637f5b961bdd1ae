package idle

import (
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// ExternalLeases handles the leases of external clients, which run their own programs. Renewals are not
// journaled: after a restart every lease lasts one more TTL. An elastic client requests an array of leases. The first
// covers its minimum size, and each of the others adds one member.
//
// Every placement of a task has a new epoch, which a client quotes as a fencing token. gpupool cannot stop a client's
// program, so for a preemption, a drain or a booking it asks the client to release the lease. The lease can then no
// longer be renewed, and it fails if the client does not release it within its grace period.
type ExternalLeases struct {
	*state.Step
	lifecycle *lease.Lifecycle
	idle      *Policy
}

// NewExternalLeases takes the stores and components that it uses.
func NewExternalLeases(st *state.Step, lc *lease.Lifecycle, idle *Policy) *ExternalLeases {
	return &ExternalLeases{Step: st, lifecycle: lc, idle: idle}
}

// leaseHolder returns the task whose current lease is at epoch.
func (e *ExternalLeases) leaseHolder(id work.TaskID, epoch uint32) (*state.Task, error) {
	t, err := e.ActiveTask(id)
	switch {
	case err != nil:
		return nil, err
	case !t.HasOpenLease():
		return nil, work.Conflictf("lease %d holds no resources: it is %s", id, t.State)
	case !t.CurrentLease.MatchesEpoch(epoch):
		return nil, work.Errorf(work.CodeStale, "lease %d is at epoch %d, not %d: your allocation was revoked", id, t.Epoch, epoch)
	}
	return t, nil
}

// Renew extends a lease, and records the load that its holder reports.
func (e *ExternalLeases) Renew(r Renew) error {
	e.lifecycle.NoteStopRequest(r.Task, r.Epoch)
	t, err := e.leaseHolder(r.Task, r.Epoch)
	if err != nil {
		return err
	}
	if r.Load != nil {
		if !(*r.Load >= 0 && *r.Load <= 1) { // This form also rejects NaN.
			return work.Invalidf("load %g is out of range: expected 0 (idle) to 1", *r.Load)
		}
		e.idle.addReportedLoad(t, *r.Load)
	}

	l := t.CurrentLease
	if !t.Spec.IsExternalLease() || l.Closing { // the reported load may have closed it
		return nil
	}

	// A release request blocks the renewal, so withdraw it first if nothing needs the GPUs any more.
	e.lifecycle.CancelReleaseRequest(l, "the preemption was cancelled")
	if l.ReleaseRequested {
		return work.Conflictf("lease %d cannot be renewed: %s", l.Task, t.Reason.Msg)
	}
	e.lifecycle.Renew(l) // The timer is not moved: expire sets it again when it fires.
	return nil
}

// Extend restarts a lease's TTL.
func (e *ExternalLeases) Extend(l *state.Lease) {
	e.lifecycle.Renew(l)
	e.Timers.Add(l.ExpiresAt(), timer.Lease, l.Owner(0))
}

// Expire closes a lease whose timer has fired, unless it was renewed since.
func (e *ExternalLeases) Expire(l *state.Lease) {
	// If nothing needs the GPUs any more, withdraw the release request, so that the lease does not fail because of it.
	e.lifecycle.CancelReleaseRequest(l, "the preemption was cancelled")
	switch t := l.OwningTask; {
	case l.ExpiresAt() > e.Now: // The deadline has moved since the timer was set.
		e.Timers.Add(l.ExpiresAt(), timer.Lease, l.Owner(0))
	case l.ReleaseRequested:
		reason := strings.TrimSuffix(t.Reason.Msg, lease.ReleaseHint(l.Expires))
		e.lifecycle.Close(l, work.Failed, t.Reason.Code.Reasonf("not released within its grace period: %s", reason))
	case l.RenewedAt != 0:
		// A RenewedAt of 0 means that the server has just started. Such a lease is left for resendAfterRecovery to renew.
		e.lifecycle.Close(l, work.Failed, work.LeaseExpired.Reasonf("the lease was not renewed within %s", t.Spec.LeaseTTL))
	}
}

// Release takes back the lease of an external client.
func (e *ExternalLeases) Release(r Release) error {
	t, err := e.leaseHolder(r.Task, r.Epoch)
	switch {
	case err != nil:
		return err
	case !t.Spec.IsExternalLease():
		return work.Conflictf("task %d runs its own command: its lease ends when the command does", t.ID)
	}

	isReleaseRequested := func(id work.TaskID) bool {
		l := e.Tasks[id].CurrentLease
		return l != nil && l.ReleaseRequested
	}
	// An elastic client may answer a release request for any of its leases by releasing an extra member (Index > 0). It
	// wants that member back later, so requeue it.
	if t.Index > 0 && slices.ContainsFunc(e.Arrays[t.Array].Tasks, isReleaseRequested) {
		e.lifecycle.Close(t.CurrentLease, work.Queued,
			work.LeaseReleased.Reasonf("released on request; requeued until capacity is available"))
		return nil
	}
	e.lifecycle.Close(t.CurrentLease, work.Succeeded, work.LeaseReleased.Reasonf("released by its holder"))
	return nil
}
