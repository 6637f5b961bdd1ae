package lease

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

type (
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

	// NoteStatus reports a problem of a running task, such as a crash loop. An empty Status clears it.
	NoteStatus struct {
		Task   work.TaskID
		Epoch  uint32
		Status string
	}
)

// Rebind releases the slices of all misplaced members before any takes new ones, so that two pods
// that were bound to each other's hosts can swap.
func (sr *SiteReports) Rebind(bindings []Binding) {
	var hosts []int // where a bound member may now get GPUs
	for _, b := range bindings {
		l, p := sr.Part(b.Owner)
		if l == nil || l.Closing || !l.OwningTask.Pool.RunsPods() {
			continue
		}
		if b.KeepGPUs != nil {
			sr.trim(b.Owner, p, *b.KeepGPUs)
			hosts = append(hosts, p.Host)
		}
		active := p.Phase == state.PhaseStarting || p.Phase == state.PhaseRunning
		if b.KeepGPUs != nil || !active {
			continue
		}

		sr.replaceQuotaRequest(l.OwningTask, b.Request)
		// The new allocation has the same quota charge (in thousandths of a GPU) and no slices. It is recorded only if
		// the pod's host or binding has changed.
		to := work.Part{Host: p.Host, QuotaOnlyMilli: p.Milli()}
		if h := sr.Cluster.HostByName(b.Host); h != nil && h.Up {
			r := l.OwningTask.Spec.Request
			to.Host = h.Number
			to.Bound = true
			to.CPUMilli = r.CPUMilli
			to.MemMiB = r.MemMiB
			hosts = append(hosts, h.Number)
		}
		wasBound := p.Bound || len(p.Slices) > 0 // A member with slices is taken to be on its host.
		if to.Host != p.Host || to.Bound != wasBound {
			sr.Emit(state.PodBindingChanged{Owner: b.Owner, Part: to})
		}
	}

	for _, h := range hosts {
		sr.allocateToBoundPods(h)
	}
}

// trim releases the GPUs that a member does not use. All members of a task get equal allocations, but their pods may
// need different amounts and may end at different times.
// An ended member releases everything, and a starting or running one is reduced to keep GPUs.
func (sr *SiteReports) trim(o work.Owner, p *state.Part, keep int) {
	switch {
	case p.Phase == state.PhaseEnded && p.Milli() > 0:
		sr.Emit(state.PodBindingChanged{Owner: o, Part: work.Part{Host: p.Host}})
	case (p.Phase == state.PhaseStarting || p.Phase == state.PhaseRunning) && keep > 0 && keep < len(p.Slices):
		to := p.Part
		to.Slices = slices.Clone(p.Slices[:keep])
		sr.Emit(state.PodBindingChanged{Owner: o, Part: to})
	}
}

// replaceQuotaRequest replaces t's quota-only request with r, if r is a valid request for real GPUs and as many
// members.
func (sr *SiteReports) replaceQuotaRequest(t *state.Task, r *work.Request) {
	if r == nil ||
		t.Spec.Request.QuotaOnlyMilli == 0 || // t already has a real request.
		r.QuotaOnlyMilli > 0 || // r is quota-only too.
		r.MemberCount() != t.Spec.Request.MemberCount() || r.Validate() != nil {
		return
	}
	f := SpecChangeFromCurrent(t, "")
	f.Request = r
	f.By = "the site"
	sr.Emit(f)
}

// allocateToBoundPods gives GPUs to the members whose pods are bound to a host without holding any. It
// runs before the scheduling cycle, because those GPUs are in use whatever the engine decides.
func (sr *SiteReports) allocateToBoundPods(host int) {
	if !sr.HostAt(host).Up {
		return
	}
	for _, l := range sr.leases.LeasesOnHost(host) {
		for i, p := range l.Parts {
			if p.Host != host || !p.Bound || l.Closing || !p.Phase.Live() {
				continue
			}
			to := work.Part{Host: host, Slices: sr.slicesOn(host, l.OwningTask), CPUMilli: p.CPUMilli, MemMiB: p.MemMiB}
			if keep := p.Milli() / 1000; keep > 0 && keep < len(to.Slices) { // trim left it fewer whole GPUs than it requested.
				to.Slices = to.Slices[:keep]
			}
			if len(to.Slices) > 0 && to.Milli() <= p.Milli() { // Rebinding must not raise the tenant's usage.
				sr.Emit(state.PodBindingChanged{Owner: l.Owner(i), Part: to})
			}
		}
	}
}

// slicesOn finds slices for one member of t on a host, or returns nil. It may pick whole GPUs that are reserved or
// cordoned, because they are only accounting placeholders for the devices that the kubelet gave the pod.
func (sr *SiteReports) slicesOn(host int, t *state.Task) (out []work.Slice) {
	h, r := sr.HostAt(host), t.Request()
	if r.IsFractional() {
		// The pod is on this host already, so ask only for one member's GPU slice.
		r.Members = 0
		r.Hosts = nil
		r.NodeSet = ""
		r.CPUMilli = 0
		r.MemMiB = 0
		if parts := sr.Cluster.Find(placement.Query{Pool: h.Pool, Tenant: t.Tenant(), Request: r, OnlyHostPlusOne: 1 + host}); parts != nil {
			return parts[0].Slices
		}
		return nil
	}
	for _, usable := range []bool{true, false} { // Prefer schedulable GPUs.
		for _, n := range h.GPUs {
			if len(out) < r.GPUs && sr.Cluster.Usable(n) == usable && sr.usableAsPlaceholder(n, t) {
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
func (sr *SiteReports) usableAsPlaceholder(n int, t *state.Task) bool {
	g := sr.GPUAt(n)
	booked := slices.ContainsFunc(sr.lifecycle.bookings.All(), func(b *calendar.Entry) bool {
		return b.Tenant != t.Tenant() && sr.Now >= b.From && slices.Contains(b.GPUs, n)
	})
	healthy := !g.Health.OutOfService() || g.Health == gpu.HealthCordoned
	return g.IsUnallocated() && healthy && !booked &&
		sr.Cluster.Geometry(n).Model.ServesWhole(1, 0) // one whole GPU, with no minimum of memory
}

// moveUnbound reassigns unbound members whose placeholder host is going down to another host. Otherwise they would stop
// counting against their quota, and would be stopped if the host is lost.
func (hw *Hardware) moveUnbound(from int) {
	for _, l := range hw.leases.LeasesOnHost(from) {
		for i, p := range l.Parts {
			unbound := p.QuotaOnlyMilli != 0 && !p.Bound
			if p.Host != from || !unbound || p.Phase == state.PhaseFreed {
				continue
			}
			if to := hw.otherHost(from); to >= 0 {
				hw.Emit(state.PodBindingChanged{Owner: l.Owner(i), Part: work.Part{Host: to, QuotaOnlyMilli: p.QuotaOnlyMilli}})
			}
		}
	}
}

// otherHost returns a host other than exclude that is up, preferably in the same pool, or -1.
func (hw *Hardware) otherHost(exclude int) int {
	found := -1
	for _, h := range hw.Cluster.Hosts {
		switch {
		case !h.Up || h.Number == exclude: // Skip it.
		case h.Pool == hw.HostAt(exclude).Pool:
			return h.Number
		default:
			found = h.Number
		}
	}
	return found
}

// NoteStatus records what the pods of a running task are doing.
func (sr *SiteReports) NoteStatus(ev NoteStatus) {
	t := sr.Tasks[ev.Task]
	if t == nil || !t.IsRunning() || t.Epoch != ev.Epoch {
		return
	}
	if status := cmp.Or(ev.Status, "its pods are running"); status != t.Reason.Msg {
		sr.Emit(state.StatusNoted{Task: t.ID, Status: status})
	}
}
