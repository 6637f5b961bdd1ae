package engine

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// On Kubernetes a placement may be only a proposal: kube-scheduler can bind the pod to another node, or leave it
// unbound. This file updates the lease to match. A gang member whose pod is not on the proposed host releases its GPU
// slices to other tasks and is charged work.Part.QuotaOnlyMilli instead, so its tenant's usage stays the same. Once the
// pod is bound, the member is allocated GPUs on that host as soon as any are free.
//
// A member's allocation (work.Part) is therefore in one of three states:
//
//	Slices set                     it holds GPUs on its host
//	QuotaOnlyMilli set, not Bound  its pod has no node, and Host is only a placeholder
//	QuotaOnlyMilli set, Bound      its pod is on Host, and allocateToBoundPods has yet to find GPUs there

type (
	// Rebind reports where the pods of started members are or, with Binding.KeepGPUs, that a member needs fewer GPUs.
	// It may be repeated.
	Rebind struct{ Bindings []Binding }
	// Binding is the host of one member's pod.
	Binding struct {
		Owner work.Owner
		Host  string // "" = kube-scheduler has found none
		// Request replaces a quota-only request (work.Request.QuotaOnlyMilli) once the Kubernetes integration knows
		// which GPUs the pods need.
		Request *work.Request
		// KeepGPUs, if set, shrinks the member to this many whole GPUs, and Host is ignored. It is 0 for a member that
		// has ended while the rest of its gang still runs.
		KeepGPUs *int
	}
	// StartOverdue reports that a task's pods have not all started in time. The task is requeued with
	// back-off if a queued task lacks only GPUs, or if EvenIfQueueEmpty is set.
	StartOverdue struct {
		Task             work.TaskID
		Epoch            uint32
		Reason           string
		EvenIfQueueEmpty bool
	}
	// Protect lists the tasks whose pods a PodDisruptionBudget currently protects from eviction, so that preemption
	// chooses other victims. The list is not persisted, because the Kubernetes integration sends it repeatedly.
	Protect struct{ Tasks map[work.TaskID]bool }

	// NoteStatus reports a problem of a running task, such as a crash loop. An empty Status clears it.
	NoteStatus struct {
		Task   work.TaskID
		Epoch  uint32
		Status string
	}

	// PodBindingChanged is the journal record (fact) that replaces a member's allocation to match where its pod is.
	PodBindingChanged struct {
		Owner work.Owner `json:"owner"`
		Part  work.Part  `json:"part"`
	}
	// StatusNoted replaces the message of a running task's reason.
	StatusNoted struct {
		Task   work.TaskID `json:"task"`
		Status string      `json:"status"`
	}
)

// Kind names the fact in the journal and in the event stream.
func (PodBindingChanged) Kind() string { return "member.rebound" }
func (StatusNoted) Kind() string       { return "task.status" } // see PodBindingChanged.Kind

func (ev Rebind) apply(e *Engine)     { e.sites.rebind(ev.Bindings) }
func (ev NoteStatus) apply(e *Engine) { e.sites.noteStatus(ev) }

// apply starts a scheduling pass if a running task has lost its protection.
func (ev Protect) apply(e *Engine) {
	for id := range e.env.pdbProtected { // map order is irrelevant: any match has the same effect
		if t := e.env.tasks[id]; t != nil && t.IsRunning() && !ev.Tasks[id] {
			e.searchAgainFor(func(*Task) bool { return true })
			break
		}
	}
	e.env.pdbProtected = ev.Tasks
}

// rebind releases the slices of all misplaced members before any takes new ones, so that two pods
// that were bound to each other's hosts can swap.
func (sr *siteReports) rebind(bindings []Binding) {
	var hosts []int // where a bound member may now get GPUs
	for _, b := range bindings {
		l, p := sr.part(b.Owner)
		if l == nil || l.Closing || !l.task.pool.RunsPods() {
			continue
		}
		if b.KeepGPUs != nil {
			sr.trim(b.Owner, p, *b.KeepGPUs)
			hosts = append(hosts, p.Host)
		}
		active := p.Phase == PhaseStarting || p.Phase == PhaseRunning
		if b.KeepGPUs != nil || !active {
			continue
		}

		sr.replaceQuotaRequest(l.task, b.Request)
		// The new allocation has the same quota charge (in thousandths of a GPU) and no slices. It is recorded only if
		// the pod's host or binding has changed.
		to := work.Part{Host: p.Host, QuotaOnlyMilli: p.Milli()}
		if h := sr.cluster.HostByName(b.Host); h != nil && h.Up {
			r := l.task.Spec.Request
			to.Host = h.Number
			to.Bound = true
			to.CPUMilli = r.CPUMilli
			to.MemMiB = r.MemMiB
			hosts = append(hosts, h.Number)
		}
		wasBound := p.Bound || len(p.Slices) > 0 // A member with slices is taken to be on its host.
		if to.Host != p.Host || to.Bound != wasBound {
			sr.emit(PodBindingChanged{b.Owner, to})
		}
	}

	for _, h := range hosts {
		sr.allocateToBoundPods(h)
	}
}

// trim releases the GPUs that a member does not use. All members of a task get equal allocations, but their pods may
// need different amounts and may end at different times.
// An ended member releases everything, and a starting or running one is reduced to keep GPUs.
func (sr *siteReports) trim(o work.Owner, p *Part, keep int) {
	switch {
	case p.Phase == PhaseEnded && p.Milli() > 0:
		sr.emit(PodBindingChanged{o, work.Part{Host: p.Host}})
	case (p.Phase == PhaseStarting || p.Phase == PhaseRunning) && keep > 0 && keep < len(p.Slices):
		to := p.Part
		to.Slices = slices.Clone(p.Slices[:keep])
		sr.emit(PodBindingChanged{o, to})
	}
}

func (ev StartOverdue) apply(e *Engine) {
	t := e.env.tasks[ev.Task]
	if t == nil || t.Epoch != ev.Epoch || !t.hasOpenLease() {
		return
	}
	// couldUse reports whether a queued task lacks only capacity, and may run on the host of t's first member.
	couldUse := func(o *Task) bool {
		return e.placer.whyBlocked(o).Code == "" && e.env.cluster.AllowsHost(&o.Spec.Request, e.env.hostAt(t.lease.Parts[0].Host))
	}
	if ev.EvenIfQueueEmpty || slices.ContainsFunc(e.pools.queuedTasks(t.pool), couldUse) {
		e.lifecycle.close(t.lease, work.Queued, work.AllocTimeout.Reasonf("%s; it is requeued with back-off", ev.Reason))
	}
}

// replaceQuotaRequest replaces t's quota-only request with r, if r is a valid request for real GPUs and as many
// members.
func (sr *siteReports) replaceQuotaRequest(t *Task, r *work.Request) {
	if r == nil ||
		t.Spec.Request.QuotaOnlyMilli == 0 || // t already has a real request.
		r.QuotaOnlyMilli > 0 || // r is quota-only too.
		r.MemberCount() != t.Spec.Request.MemberCount() || r.Validate() != nil {
		return
	}
	f := specChangeFromCurrent(t, "")
	f.Request = r
	f.By = "the site"
	sr.emit(f)
}

// allocateToBoundPods gives GPUs to the members whose pods are bound to a host without holding any. It
// runs before the scheduling cycle, because those GPUs are in use whatever the engine decides.
func (sr *siteReports) allocateToBoundPods(host int) {
	if !sr.hostAt(host).Up {
		return
	}
	for _, l := range sr.leases.leasesOnHost(host) {
		for i, p := range l.Parts {
			if p.Host != host || !p.Bound || l.Closing || !p.Phase.live() {
				continue
			}
			to := work.Part{Host: host, Slices: sr.slicesOn(host, l.task), CPUMilli: p.CPUMilli, MemMiB: p.MemMiB}
			if keep := p.Milli() / 1000; keep > 0 && keep < len(to.Slices) { // trim left it fewer whole GPUs than it requested.
				to.Slices = to.Slices[:keep]
			}
			if len(to.Slices) > 0 && to.Milli() <= p.Milli() { // Rebinding must not raise the tenant's usage.
				sr.emit(PodBindingChanged{l.owner(i), to})
			}
		}
	}
}

// slicesOn finds slices for one member of t on a host, or returns nil. It may pick whole GPUs that are reserved or
// cordoned, because they are only accounting placeholders for the devices that the kubelet gave the pod.
func (sr *siteReports) slicesOn(host int, t *Task) (out []work.Slice) {
	h, r := sr.hostAt(host), t.request()
	if r.IsFractional() {
		// The pod is on this host already, so ask only for one member's GPU slice.
		r.Members = 0
		r.Hosts = nil
		r.NodeSet = ""
		r.CPUMilli = 0
		r.MemMiB = 0
		if parts := sr.cluster.Find(placement.Query{Pool: h.Pool, Tenant: t.Tenant(), Request: r, OnlyHostPlusOne: 1 + host}); parts != nil {
			return parts[0].Slices
		}
		return nil
	}
	for _, usable := range []bool{true, false} { // Prefer schedulable GPUs.
		for _, n := range h.GPUs {
			if len(out) < r.GPUs && sr.cluster.Usable(n) == usable && sr.usableAsPlaceholder(n, t) {
				out = append(out, work.Slice{GPU: n, Mode: gpu.ModeWhole, Milli: 1000})
			}
		}
	}
	if len(out) < r.GPUs {
		return nil
	}
	return out
}

// usableAsPlaceholder reports whether GPU n can stand for a device of t's pod: it is empty, works, can be allocated
// whole, and is not in another tenant's current booking.
func (sr *siteReports) usableAsPlaceholder(n int, t *Task) bool {
	g := sr.gpuAt(n)
	booked := slices.ContainsFunc(sr.lifecycle.bookings.All(), func(b *booking.Entry) bool {
		return b.Tenant != t.Tenant() && sr.now >= b.From && slices.Contains(b.GPUs, n)
	})
	healthy := !g.Health.OutOfService() || g.Health == gpu.HealthCordoned
	return g.IsUnallocated() && healthy && !booked &&
		sr.cluster.Geometry(n).Model.ServesWhole(1, 0) // one whole GPU, with no minimum of memory
}

// moveUnbound reassigns unbound members whose placeholder host is going down to another host. Otherwise they would stop
// counting against their quota, and would be stopped if the host is lost.
func (hw *hardware) moveUnbound(from int) {
	for _, l := range hw.leases.leasesOnHost(from) {
		for i, p := range l.Parts {
			unbound := p.QuotaOnlyMilli != 0 && !p.Bound
			if p.Host != from || !unbound || p.Phase == PhaseFreed {
				continue
			}
			if to := hw.otherHost(from); to >= 0 {
				hw.emit(PodBindingChanged{l.owner(i), work.Part{Host: to, QuotaOnlyMilli: p.QuotaOnlyMilli}})
			}
		}
	}
}

// otherHost returns a host other than exclude that is up, preferably in the same pool, or -1.
func (hw *hardware) otherHost(exclude int) int {
	found := -1
	for _, h := range hw.cluster.Hosts {
		switch {
		case !h.Up || h.Number == exclude: // Skip it.
		case h.Pool == hw.hostAt(exclude).Pool:
			return h.Number
		default:
			found = h.Number
		}
	}
	return found
}

func (sr *siteReports) noteStatus(ev NoteStatus) {
	t := sr.tasks[ev.Task]
	if t == nil || !t.IsRunning() || t.Epoch != ev.Epoch {
		return
	}
	if status := cmp.Or(ev.Status, "its pods are running"); status != t.Reason.Msg {
		sr.emit(StatusNoted{t.ID, status})
	}
}

func (ls *leaseStore) applyPodBindingChanged(f PodBindingChanged) {
	l, p := ls.mustPart(f.Owner)
	ls.deallocate(l, f.Owner.Member)
	ls.inventory.MarkDirtyIfOutOfService(p.Slices)
	oldHost := p.Host
	p.Part = f.Part
	p.Devices = ls.gpuIDs(p.Slices)
	if !l.hasPart(func(p *Part) bool { return p.Host == oldHost }) {
		ls.onHost[oldHost] = without(ls.onHost[oldHost], l)
	}
	ls.allocate(l, f.Owner.Member)
	ls.index(l)
	ls.recordSharing(p)
	if l == l.task.lease {
		l.task.SoleGPUPlusOne = 0 // The GPU is only a placeholder, so do not blame it for early failures.
	}
}

// checkChargeKept verifies that rebinding never raises a tenant's usage, and never drops the quota charge of a member
// that may still run.
func (h *HistoryChecker) checkChargeKept(f PodBindingChanged) error {
	_, p := h.replica.env.mustPart(f.Owner)
	before, after := p.Milli(), f.Part.Milli()
	droppedEarly := after == 0 && before > 0 && p.Phase != PhaseEnded
	if after > before || droppedEarly {
		return fmt.Errorf("member %s was charged %d thousandths of a GPU, and now %d", f.Owner, before, after)
	}
	return nil
}

// maxAvoidedHosts bounds Task.AvoidHosts.
const maxAvoidedHosts = 8

// avoidFailedHosts records the hosts on which the task's lease has just failed, so that the next attempt prefers
// others. It applies only to Kubernetes, where a host can look healthy and still fail, for example if its kubelet
// rejects pods.
func (*taskStore) avoidFailedHosts(t *Task, code work.Code) {
	if !t.pool.RunsPods() || t.lease == nil || !isAllocFailure(code) && code != work.HostLost {
		return
	}
	avoid := slices.Clone(t.AvoidHosts) // snapshots share the old slice
	for _, p := range t.lease.Parts {
		failed := code == work.AllocTimeout || p.Exit != nil && p.Exit.LostReason != ""
		if failed && !slices.Contains(avoid, p.Host) {
			avoid = append(avoid, p.Host)
		}
	}
	t.AvoidHosts = avoid[max(0, len(avoid)-maxAvoidedHosts):]
}
