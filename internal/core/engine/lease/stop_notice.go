package lease

import (
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A program that knows that it must stop may exit with code 0 without having finished its work. This file notes when it
// may know, for Lease.Finished.

// NoteStopRequest records whether the reply to a renewal tells the task's process to stop, which it does if the lease is
// closing or a restart is planned.
func (lc *Lifecycle) NoteStopRequest(id work.TaskID, epoch uint32) {
	if t := lc.Tasks[id]; t != nil && t.CurrentLease != nil && t.CurrentLease.MatchesEpoch(epoch) {
		t.CurrentLease.Notice.StopRequestedInRenewal = t.CurrentLease.Closing || t.PlannedRestart != nil
	}
}

// assumeSignalled records that a member may have received the stop signal.
func (*Lifecycle) assumeSignalled(l *state.Lease) { l.Notice.ClosedWithoutSignalAt = 0 }

// AssumeStopSignalsSent is called when this server takes over. The previous server may have signalled the leases that
// are already closing.
func (sr *SiteReports) AssumeStopSignalsSent() {
	for _, l := range sr.leases.ByKey { // map order is irrelevant: the iterations are independent
		if l.Notice.ClosedWithoutSignalAt < sr.Now {
			sr.lifecycle.assumeSignalled(l)
		}
	}
}
