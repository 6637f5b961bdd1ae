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

// On Kubernetes a placement can be only a proposal: kube-scheduler may bind the pod to another
// node, or to none for now. This file makes the lease follow the pod. A member that is not where
// it was placed releases its slices and is charged work.Part.QuotaMilli instead, so its tenant's
// usage stays the same while the GPUs go to other tasks. Once the pod is bound, the member takes
// GPUs of that host as soon as the engine has any free there.

type (
	// Rebind reports where the pods of started members are. It may be repeated.
	Rebind struct{ Bindings []Binding }
	// Binding is the host of one member's pod.
	Binding struct {
		Owner work.Owner
		Host  string // "" = kube-scheduler has found none
		// Request replaces one for quota only (work.Request.QuotaMilli), if the site can now say
		// which GPUs the pods need.
		Request *work.Request
		// Keep, if set, says nothing about the host: the member keeps only so many of its whole GPUs.
		// It is 0 for a member that has ended, whose gang runs on.
		Keep *int
	}
	// StartOverdue reports that a task's pods have not all started in time. The task is requeued with
	// back-off if a queued task lacks only GPUs, or if Always is set.
	StartOverdue struct {
		Task   work.TaskID
		Epoch  uint32
		Why    string
		Always bool
	}
	// Protect lists the tasks whose pods a PodDisruptionBudget keeps from being evicted now, so that preemption
	// chooses others. It is not stored, because the site repeats it.
	Protect struct{ Tasks map[work.TaskID]bool }

	// NoteStatus reports a problem of a running task, such as a crash loop. "" means that it is over.
	NoteStatus struct {
		Task   work.TaskID
		Epoch  uint32
		Status string
	}

	// Rebound states that a member holds another part, because of where its pod is.
	Rebound struct {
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
func (Rebound) Kind() string     { return "member.rebound" }
func (StatusNoted) Kind() string { return "task.status" } // see Rebound.Kind

func (ev Rebind) happen(e *Engine)     { e.sites.rebind(ev.Bindings) }
func (ev NoteStatus) happen(e *Engine) { e.sites.noteStatus(ev) }
func (ev Protect) happen(e *Engine)    { e.protected = ev.Tasks }

// rebind releases the slices of all misplaced members before any takes new ones, so that two pods
// that were bound to each other's hosts can swap.
func (sr *siteReports) rebind(all []Binding) {
	var hosts []int
	for _, b := range all {
		l, p := sr.part(b.Owner)
		if l == nil || l.Closing || !l.task.pool.RunsPods() {
			continue
		}
		if b.Keep != nil {
			sr.trim(b.Owner, p, *b.Keep)
			hosts = append(hosts, p.Host)
		}
		if b.Keep != nil || p.Phase != PhaseStarting && p.Phase != PhaseRunning {
			continue
		}
		sr.replaceQuotaRequest(l.task, b.Request)
		to := work.Part{Host: p.Host, QuotaMilli: p.Milli()}
		if h := sr.cluster.HostByName(b.Host); h != nil && h.Up {
			r := l.task.Spec.Request
			to.Host = h.Number
			to.Bound = true
			to.CPUMilli = r.CPUMilli
			to.MemMiB = r.MemMiB
			hosts = append(hosts, h.Number)
		}
		settled := p.Bound || len(p.Slices) > 0
		if to.Host != p.Host || to.Bound != settled {
			sr.emit(Rebound{b.Owner, to})
		}
	}
	for _, h := range hosts {
		sr.allocateBound(h)
	}
}

// trim releases what a member does not use: all members of a task are placed alike, but their pods may differ,
// and may end long before each other.
func (sr *siteReports) trim(o work.Owner, p *Part, keep int) {
	switch {
	case p.Phase == PhaseEnded && p.Milli() > 0:
		sr.emit(Rebound{o, work.Part{Host: p.Host}})
	case (p.Phase == PhaseStarting || p.Phase == PhaseRunning) && keep > 0 && keep < len(p.Slices):
		to := p.Part
		to.Slices = slices.Clone(p.Slices[:keep])
		sr.emit(Rebound{o, to})
	}
}

func (ev StartOverdue) happen(e *Engine) {
	t := e.tasks[ev.Task]
	if t == nil || t.Epoch != ev.Epoch || !t.hasOpenLease() {
		return
	}
	couldUse := func(o *Task) bool {
		return e.placer.whyBlocked(o).Code == "" && e.cluster.AllowsHost(&o.Spec.Request, e.cluster.Hosts[t.lease.Parts[0].Host])
	}
	if ev.Always || slices.ContainsFunc(e.pools.queuedTasks(t.pool), couldUse) {
		e.lifecycle.close(t.lease, work.Queued, work.Reasonf(work.AllocTimeout, "%s; it is requeued with back-off", ev.Why))
	}
}

func (sr *siteReports) replaceQuotaRequest(t *Task, r *work.Request) {
	if r == nil || t.Spec.Request.QuotaMilli == 0 || r.QuotaMilli > 0 || r.Count() != t.Spec.Request.Count() || r.Validate() != nil {
		return
	}
	f := unchanged(t, "")
	f.Request = r
	f.By = "the site"
	sr.emit(f)
}

// allocateBound gives GPUs to the members whose pods are bound to a host without holding any. It
// runs before the scheduling cycle, because those GPUs are in use whatever the engine decides.
func (sr *siteReports) allocateBound(host int) {
	if !sr.cluster.Hosts[host].Up {
		return
	}
	for _, l := range sr.leases.leasesOnHost(host) {
		for i, p := range l.Parts {
			if p.Host != host || !p.Bound || l.Closing || !p.Phase.live() {
				continue
			}
			to := work.Part{Host: host, Slices: sr.slicesOn(host, l.task), CPUMilli: p.CPUMilli, MemMiB: p.MemMiB}
			if keep := p.Milli() / 1000; keep > 0 && keep < len(to.Slices) { // it was trimmed
				to.Slices = to.Slices[:keep]
			}
			if len(to.Slices) > 0 && to.Milli() <= p.Milli() {
				sr.emit(Rebound{l.owner(i), to})
			}
		}
	}
}

// slicesOn finds the slices of one member on a host, or none. Whole GPUs may be reserved or
// cordoned: they stand for the devices that the pod has, whichever those are.
func (sr *siteReports) slicesOn(host int, t *Task) (out []work.Slice) {
	h, r := sr.cluster.Hosts[host], t.pool.requestOf(t)
	if r.IsFractional() {
		r.Members = 0
		r.Hosts = nil
		r.NodeSet = ""
		r.CPUMilli = 0
		r.MemMiB = 0
		if parts := sr.cluster.Find(placement.Query{Pool: h.Pool, Tenant: t.Spec.Tenant, Request: r, Host: 1 + host}); parts != nil {
			return parts[0].Slices
		}
		return nil
	}
	for _, usable := range []bool{true, false} {
		for _, n := range h.GPUs {
			if len(out) < r.GPUs && sr.cluster.Usable(n) == usable && sr.mayStandFor(n, t) {
				out = append(out, work.Slice{GPU: n, Mode: gpu.ModeWhole, Milli: 1000})
			}
		}
	}
	if len(out) < r.GPUs {
		return nil
	}
	return out
}

func (sr *siteReports) mayStandFor(n int, t *Task) bool {
	g := sr.cluster.GPUs[n]
	booked := slices.ContainsFunc(sr.lifecycle.bookings.All(), func(b *booking.Entry) bool {
		return b.Tenant != t.Spec.Tenant && sr.now >= b.From && slices.Contains(b.GPUs, n)
	})
	healthy := g.Health == gpu.HealthOK || g.Health == gpu.HealthSuspect || g.Health == gpu.HealthCordoned
	return len(g.Held) == 0 && healthy && !booked && sr.cluster.Geometry(n).Model.ServesWhole(1, 0)
}

// moveUnbound gives unbound members another placeholder than a host that goes down. Otherwise they
// would stop counting against their quota, and would be stopped if the host is lost.
func (hw *hardware) moveUnbound(from int) {
	for _, l := range hw.leases.leasesOnHost(from) {
		for i, p := range l.Parts {
			if p.Host != from || p.QuotaMilli == 0 || p.Bound || p.Phase == PhaseFreed {
				continue
			}
			if to := hw.otherHost(from); to >= 0 {
				hw.emit(Rebound{l.owner(i), work.Part{Host: to, QuotaMilli: p.QuotaMilli}})
			}
		}
	}
}

// otherHost is a host that is up, in the same pool as the given one if possible, or -1.
func (hw *hardware) otherHost(than int) int {
	found := -1
	for _, h := range hw.cluster.Hosts {
		switch {
		case !h.Up || h.Number == than:
		case h.Pool == hw.cluster.Hosts[than].Pool:
			return h.Number
		default:
			found = h.Number
		}
	}
	return found
}

func (sr *siteReports) noteStatus(ev NoteStatus) {
	t := sr.tasks[ev.Task]
	if t == nil || t.State != work.StateRunning || t.Epoch != ev.Epoch {
		return
	}
	if status := cmp.Or(ev.Status, "its pods are running"); status != t.Reason.Msg {
		sr.emit(StatusNoted{t.ID, status})
	}
}

func (ls *leaseStore) applyRebound(f Rebound) {
	l, p := ls.mustPart(f.Owner)
	ls.deallocate(l, f.Owner.Member)
	ls.inventory.MarkDirtyIfOut(p.Slices)
	was := p.Host
	p.Part = f.Part
	p.Devices = ls.gpuIDs(p.Slices)
	if !slices.ContainsFunc(l.Parts, func(p *Part) bool { return p.Host == was }) {
		ls.onHost[was] = without(ls.onHost[was], l)
	}
	ls.allocate(l, f.Owner.Member)
	ls.index(l)
	ls.recordSharing(p)
	if l == l.task.lease {
		l.task.SoleGPU = 0 // early failures are not held against a GPU that it only stands for
	}
}

// checkChargeKept verifies that following a pod never raises its tenant's usage, nor drops the charge
// of a member that may run.
func (l *Ledger) checkChargeKept(f Rebound) error {
	_, p := l.shadow.mustPart(f.Owner)
	if was, is := p.Milli(), f.Part.Milli(); is > was || is == 0 && was > 0 && p.Phase != PhaseEnded {
		return fmt.Errorf("member %s was charged %d thousandths of a GPU, and now %d", f.Owner, was, is)
	}
	return nil
}

// maxAvoidedHosts bounds Task.AvoidHosts.
const maxAvoidedHosts = 8

// avoidFailedHosts notes the hosts on which the task's lease has just failed, so that the next
// attempt prefers others. Only a cluster has failures that its inventory does not show, such as a
// kubelet that rejects pods.
func (*taskStore) avoidFailedHosts(t *Task, why work.Code) {
	if !t.pool.RunsPods() || t.lease == nil || !isAllocFailure(why) && why != work.HostLost {
		return
	}
	avoid := slices.Clone(t.AvoidHosts) // snapshots share the old slice
	for _, p := range t.lease.Parts {
		failed := why == work.AllocTimeout || p.Exit != nil && p.Exit.Lost != ""
		if failed && !slices.Contains(avoid, p.Host) {
			avoid = append(avoid, p.Host)
		}
	}
	t.AvoidHosts = avoid[max(0, len(avoid)-maxAvoidedHosts):]
}
