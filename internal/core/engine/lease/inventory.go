package lease

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Hardware reconciles the inventory with what drivers report, and leases with the health of their
// hosts and GPUs (health.go).
//
// A lease is a task's allocation, with one part for each gang member. A verdict is a driver's or an operator's ruling
// on a GPU, such as broken or cordoned. A parked task is suspended, and its GPUs are lent to others.
type Hardware struct {
	*state.Step
	inventory  *inventory.Inventory
	pools      *state.PoolStore
	leases     *state.LeaseStore
	quarantine *Quarantine
	lifecycle  *Lifecycle
}

// NewHardware takes the stores and components that it uses.
func NewHardware(st *state.Step, s *state.Stores, q *Quarantine, lc *Lifecycle) *Hardware {
	return &Hardware{Step: st, inventory: s.Inventory, pools: s.Pools, leases: s.Leases, quarantine: q, lifecycle: lc}
}

// downHostRetention is how long a host may be down before it is removed.
const downHostRetention = 24 * time.Hour

// Sync updates the inventory from a driver's report. It continues past invalid hosts and returns the first error.
func (hw *Hardware) Sync(ev Inventory) (firstErr error) {
	if n := hw.hostsUp(ev.Site); len(ev.Hosts)+len(ev.Unreachable) == 0 && n > 0 && !ev.Partial {
		return work.Unavailablef(
			"driver %s reports no hosts but had %d: this is treated as a driver fault, and their tasks keep running",
			ev.Site, n)
	}

	for _, m := range ev.Models {
		firstErr = cmp.Or(firstErr, hw.syncModel(m))
	}
	seen := map[string]bool{}
	for _, info := range ev.Hosts {
		info.Driver = ev.Site
		seen[info.Name] = true
		if err := hw.syncHost(info); err != nil && firstErr == nil {
			firstErr = work.Invalidf("driver %s: %s", ev.Site, err.Error())
		}
	}
	for _, h := range hw.Cluster.Hosts {
		switch name := h.Info.Name; {
		case h.Info.Driver != ev.Site || seen[name] || h.Removed(): // The host is not missing from this report.
		case slices.Contains(ev.Unreachable, name):
			if h.Up {
				hw.markDown(h.Number, work.HostUnreachable.Reasonf("host %s is unreachable: its tasks keep running", name))
			}
		case !ev.Partial: // A full report omits the host, so it is gone.
			hw.handleLostHost(h.Number, work.HostLost.Reasonf("driver %s no longer reports host %s", ev.Site, name))
			if p := hw.pools.ByName[h.Pool]; p != nil && p.HasEphemeralHosts() && !hw.hasOperatorVerdict(h) {
				hw.purgeHost(h.Number, "its node was deleted")
			}
		}
	}
	hw.purgeDownHosts()
	hw.syncVerdicts(ev)
	hw.syncFaults(ev)

	for _, p := range ev.Parts { // free slices that belong to no lease
		if l, part := hw.Part(p.Owner); l == nil || part.Phase == state.PhaseFreed || part.Phase == state.PhaseParked {
			hw.Out.Commands = append(hw.Out.Commands, work.Command{Action: work.Free, Site: ev.Site, Host: p.Host, Owner: p.Owner})
		}
	}
	return firstErr
}

func (hw *Hardware) hostsUp(driver string) (n int) {
	for _, h := range hw.Cluster.Hosts {
		if h.Info.Driver == driver && h.Up {
			n++
		}
	}
	return n
}

func (hw *Hardware) syncModel(m gpu.Model) error {
	if _, known := hw.Cluster.Model(m.Key); known != nil && reflect.DeepEqual(known.Model, m) {
		return nil
	}
	if err := m.Validate(); err != nil {
		return work.Invalidf("a driver reports an invalid GPU model: %s", err.Error())
	}
	for _, g := range hw.Cluster.GPUs {
		if g.Model == m.Key && !g.IsUnallocated() {
			return work.Conflictf(
				"a driver reports a different geometry for %s while tasks run on it: drain its hosts, then restart", m.Key)
		}
	}
	hw.Emit(state.ModelLearned{Model: m})
	return nil
}

func (hw *Hardware) syncHost(info gpu.HostInfo) error {
	info, movedErr := hw.withoutMovedGPUs(info)
	h := hw.Cluster.HostByName(info.Name)
	switch {
	case h == nil:
		if err := hw.Cluster.CheckHost(info); err != nil {
			return err
		}
		pool := PoolFor(hw.pools.Configured(), info.Name)
		if pool == "" {
			return work.Invalidf(
				"host %s matches no pool: add it to a pool's hosts, or define a pool without host patterns", info.Name)
		}
		hw.joinHost(info, pool)
		h = hw.Cluster.HostByName(info.Name)
	case h.Info.Driver != info.Driver:
		err := work.Conflictf("host %s is reported by both driver %s and driver %s: rename one of the hosts",
			info.Name, h.Info.Driver, info.Driver)
		hw.handleLostHost(h.Number, work.HostLost.Reasonf("%s", err.Error()))
		return err
	default:
		if err := hw.updateHost(h.Number, info); err != nil {
			return err
		}
	}

	if h.Info.Sharing != info.Sharing {
		hw.Emit(state.HostSharingChanged{Host: h.Number, Sharing: info.Sharing})
	}
	if !h.Up {
		hw.Emit(state.HostAvailabilityChanged{Host: h.Number, Up: true, Reason: work.Code("host_up").Reasonf("reported by driver %s", info.Driver)})
		hw.resendHostCommands(h.Number)
	}
	return movedErr
}

// withoutMovedGPUs omits from info the GPUs that are still registered on another host, and also returns an error if
// there are any. They are added once the other host stops reporting them.
func (hw *Hardware) withoutMovedGPUs(info gpu.HostInfo) (_ gpu.HostInfo, err error) {
	elsewhere := func(g gpu.GPUInfo) bool {
		o := hw.Cluster.GPUByID(g.ID)
		if o == nil || hw.HostAt(o.Host).Info.Name == info.Name {
			return false
		}
		err = work.Conflictf("host %s: GPU %s is still registered on host %s: if that host is gone for good, remove it (gpupool hosts remove)",
			info.Name, g.ID, hw.HostAt(o.Host).Info.Name)
		return true
	}
	if slices.ContainsFunc(info.GPUs, elsewhere) {
		info.GPUs = slices.DeleteFunc(slices.Clone(info.GPUs), elsewhere)
	}
	return info, err
}

// joinHost numbers a new host and its GPUs, reusing the numbers of removed ones.
func (hw *Hardware) joinHost(info gpu.HostInfo, pool string) {
	n := 0
	for n < len(hw.Cluster.Hosts) && !hw.HostAt(n).Removed() {
		n++
	}
	gpus := hw.Cluster.UnusedGPUNumbers(len(info.GPUs), nil)
	// If no number is reused, the shorter HostJoined suffices: it implies the next numbers.
	if n == len(hw.Cluster.Hosts) && (len(gpus) == 0 || gpus[0] == len(hw.Cluster.GPUs)) {
		hw.Emit(state.HostJoined{Host: info, Pool: pool})
		return
	}
	hw.Emit(state.HostInfoReplaced{Host: n, Info: info, Pool: pool, GPUs: gpus})
}

// updateHost applies a driver's report to the known host with number n. GPUs are matched by UUID. A missing GPU counts
// as out of service and is removed once it is empty, unless an operator has cordoned or drained it: removal would lose that
// setting.
func (hw *Hardware) updateHost(n int, info gpu.HostInfo) error {
	h := hw.HostAt(n)
	if known := &h.Info; known.CPUMilli == info.CPUMilli && known.MemMiB == info.MemMiB &&
		slices.Equal(known.GPUs, info.GPUs) && maps.Equal(known.Labels, info.Labels) {
		return nil // the usual case
	}
	defer hw.liftRelabelled(h, info)()

	// Keep the known GPUs first, in their old order and with their old numbers.
	updated := info
	updated.GPUs = nil
	updated.Sharing = h.Info.Sharing
	var gpus, removed []int // GPU numbers; gpus is parallel to updated.GPUs
	for i, old := range h.Info.GPUs {
		k := h.GPUs[i] // the cluster-wide number of the host's i-th GPU
		switch index := slices.IndexFunc(info.GPUs, old.Same); {
		case index >= 0: // The GPU is still reported.
			updated.GPUs = append(updated.GPUs, info.GPUs[index])
			gpus = append(gpus, k)
		case hw.GPUAt(k).IsFree() && len(hw.leases.ParkedTasksByGPU[k]) == 0 && hw.inventory.Health(k).OperatorVerdict == nil:
			// It is missing, and no task, parked task or operator's verdict refers to it.
			removed = append(removed, k)
		default: // It is missing, but cannot be removed yet.
			updated.GPUs = append(updated.GPUs, old)
			gpus = append(gpus, k)
		}
	}

	// Append the new GPUs. A GPU whose model has changed is added only once its old entry has been removed.
	for _, g := range info.GPUs {
		if !slices.ContainsFunc(updated.GPUs, func(o gpu.GPUInfo) bool { return o.ID == g.ID }) {
			updated.GPUs = append(updated.GPUs, g)
		}
	}
	if len(updated.GPUs)+len(h.Info.GPUs) == 0 {
		updated.GPUs = h.Info.GPUs // nil and empty must compare equal
	}

	if reflect.DeepEqual(updated, h.Info) {
		return nil
	}
	if err := hw.Cluster.CheckHost(updated); err != nil {
		return err
	}
	gpus = append(gpus, hw.Cluster.UnusedGPUNumbers(len(updated.GPUs)-len(gpus), removed)...)
	hw.Emit(state.HostInfoReplaced{Host: n, Info: updated, Pool: h.Pool, GPUs: gpus})
	return nil
}

// resendHostCommands repeats the commands for every allocation on a host that is up again.
func (hw *Hardware) resendHostCommands(host int) {
	for _, l := range hw.leases.LeasesOnHost(host) {
		for i, p := range l.Parts {
			if p.Host == host {
				hw.lifecycle.Resend(l, i)
			}
		}
	}
}

// markDown marks a host as unreachable. Its tasks keep running, and its closing leases stop waiting for it.
func (hw *Hardware) markDown(n int, reason work.Reason) {
	hw.moveUnbound(n)
	hw.Emit(state.HostAvailabilityChanged{Host: n, Reason: reason}) // Up is false.
	for _, l := range hw.leases.LeasesOnHost(n) {
		if l.Closing {
			hw.lifecycle.finishClose(l)
		}
	}
}

// handleLostHost closes the leases on a host that is gone.
func (hw *Hardware) handleLostHost(n int, reason work.Reason) {
	if hw.HostAt(n).Up {
		hw.markDown(n, reason)
	}
	for _, l := range hw.leases.LeasesOnHost(n) {
		survivor := slices.IndexFunc(l.Parts, func(p *state.Part) bool { return p.Phase.Live() && hw.HostAt(p.Host).Up })
		switch {
		case l.Closing: // It needs no second close.
		case l.OwningTask.Spec.InferredGang && survivor >= 0: // Pods that were grouped heuristically may outlive each other.
			hw.retireMembers(l, n, l.Parts[survivor].Host)
		default:
			hw.lifecycle.RequeueOrFailLost(l, reason)
		}
	}
}

// retireMembers ends the gang members on lostHost without failing the task. Their replacements become new tasks. An
// open lease must not contain freed parts, so each ended member keeps an empty allocation on survivingHost.
func (hw *Hardware) retireMembers(l *state.Lease, lostHost, survivingHost int) {
	for i, p := range l.Parts {
		if p.Host != lostHost {
			continue
		}
		if p.Phase.Live() {
			hw.Emit(state.Exited{Owner: l.Owner(i)})
		}
		hw.Emit(state.PodBindingChanged{Owner: l.Owner(i), Part: work.Part{Host: survivingHost}})
	}
}

// purgeDownHosts removes the hosts that have been down for downHostRetention, unless an operator has cordoned or
// drained one of their GPUs. A node stays while it has pods: it may only lack its device plugin, and Kubernetes ends
// the pods of one that is lost.
func (hw *Hardware) purgeDownHosts() {
	for _, h := range hw.Cluster.Hosts {
		since, down := hw.inventory.DownSince(h.Number)
		if down && hw.Now >= since.Add(downHostRetention) && !hw.hasOperatorVerdict(h) && !hw.hasPods(h) {
			hw.purgeHost(h.Number, "it was unreachable for "+downHostRetention.String())
		}
	}
}

// hasOperatorVerdict reports whether an operator has cordoned or drained one of the host's GPUs.
func (hw *Hardware) hasOperatorVerdict(h *placement.Host) bool {
	return slices.ContainsFunc(h.GPUs, func(k int) bool { return hw.inventory.Health(k).OperatorVerdict != nil })
}

// purgeHost removes a host and frees its allocations. If the host returns, it joins as a new host, and its leftover
// slices and processes are cleaned up.
func (hw *Hardware) purgeHost(n int, reason string) {
	hw.handleLostHost(n, work.HostLost.Reasonf("its host is gone: %s", reason))
	for _, l := range hw.leases.LeasesOnHost(n) {
		for i, p := range l.Parts {
			if p.Host != n || p.Phase == state.PhaseFreed {
				continue
			}
			if p.Phase.Live() {
				hw.Emit(state.Exited{Owner: l.Owner(i), Exit: work.Exit{LostReason: "its host is gone: " + reason}})
			}
			hw.Emit(state.Freed{Owner: l.Owner(i)})
		}
	}
	if hw.Cluster.HostEmpty(n) {
		hw.Emit(state.HostInfoReplaced{Host: n, Reason: reason}) // A record without Info removes the host.
	}
}

// RemoveHost forgets a host that is down.
func (hw *Hardware) RemoveHost(ev RemoveHost) error {
	h := hw.Cluster.HostByName(ev.Host)
	switch {
	case h == nil:
		return work.NotFoundf("host %q not found: gpupool hosts lists them", ev.Host)
	case h.Up:
		return work.Conflictf("host %s is up and would rejoin at once: shut it down first, then remove it", ev.Host)
	}
	hw.purgeHost(h.Number, "removed by "+ev.By)
	return nil
}
