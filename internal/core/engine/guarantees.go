package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// guarantees keeps work that cannot be preempted off the capacity that is guaranteed to other tenants. It collects what
// is pinned, and quota.Pins does the arithmetic. A booking counts from when it is made, because it keeps long tasks off
// its GPUs from then on. Where guarantees are set, the first question after each fact costs a walk over the leases.
type guarantees struct {
	*env
	quota    *quota.Ledger
	bookings *booking.Calendar
	leases   *leaseStore

	cached   *quota.Pins
	cachedAt uint64 // env.applied
}

// whyNot says why a task may not hold these parts. Only a non-preemptible task can be refused, and a parked
// one has kept its GPUs pinned.
func (gu *guarantees) whyNot(t *Task, parts []work.Part) work.Reason {
	if !gu.quota.AnyGuarantee() || len(gu.cluster.Hosts) == 0 || !t.nonPreemptible() || t.State == work.Parked {
		return work.Reason{}
	}
	why := gu.pins().WhyNot(t.Spec.Tenant, parts, t.latencyReserve())
	if why == "" {
		return work.Reason{}
	}
	remedy := "without --no-preempt it could borrow them"
	switch {
	case t.Spec.External():
		remedy = "with --gives-back it could borrow them"
	case t.Spec.Adopted != "":
		remedy = "pods that a controller recreates, such as a Job's, could borrow them"
	}
	return work.Reasonf(work.WaitGuarantee, "it cannot be preempted, so it may use only its tenant's guaranteed quota (%g GPUs) and GPUs that are guaranteed to no one; %s; %s",
		gpus(gu.quota.Guarantee(t.Spec.Tenant)), why, remedy)
}

// whyNotAnywhere is whyNot for a queued task before it has parts. It passes a task that may fit in its tenant's booking.
func (gu *guarantees) whyNotAnywhere(t *Task) work.Reason {
	if !gu.quota.AnyGuarantee() || !t.nonPreemptible() ||
		slices.ContainsFunc(gu.bookings.All(), func(b *booking.Entry) bool { return b.Tenant == t.Spec.Tenant }) {
		return work.Reason{}
	}
	return gu.whyNot(t, []work.Part{{QuotaMilli: gu.minMilli(t)}})
}

func (gu *guarantees) pins() *quota.Pins {
	if gu.cached != nil && gu.cachedAt == gu.applied {
		return gu.cached
	}
	pins := gu.quota.NewPins()
	for _, b := range gu.bookings.All() {
		for _, part := range gu.wholeParts(gu.bookings.GPUs(b)) {
			pins.Add(b.Tenant, part)
		}
	}
	for _, l := range gu.leases.byKey { // order: leases do not overlap, so each adds the same whenever it comes
		if !l.task.nonPreemptible() {
			continue
		}
		for _, p := range l.Parts {
			if p.Phase != PhaseFreed && gu.cluster.Hosts[p.Host].Up {
				part := p.Part
				part.Slices = slices.Concat(p.Slices, p.ParkedSlices)
				pins.Add(l.task.Spec.Tenant, part)
			}
		}
	}
	gu.cached = pins
	gu.cachedAt = gu.applied
	return pins
}

// wholeParts makes one part of each GPU.
func (gu *guarantees) wholeParts(gpus []int) (parts []work.Part) {
	for _, n := range gpus {
		parts = append(parts, work.Part{Host: gu.cluster.GPUs[n].Host, Slices: []work.Slice{{GPU: n, Mode: gpu.ModeWhole, Milli: 1000}}})
	}
	return parts
}
