// Package inventory caches a cluster's nodes with their GPUs, MIG instances, DRA devices and volumes, the pods'
// usage of them, and the engine's assignments. It decides where a pod fits, and calls no API server.
package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// Inventory is the cache. It is safe for concurrent use, and calls no other component.
type Inventory struct {
	namespace    string   // gpupool's own
	tolerate     []string // see New
	exactDevices bool     // see New

	claimsSeen atomic.Int64 // the newest resource version that the watch of claims has delivered

	mu          sync.Mutex
	byName      map[string]*node
	migNodes    int                    // nodes with MIG instances
	changes     int                    // counts the changes that can make other nodes eligible for a pod
	eligible    map[string]Eligibility // a cache, cleared by each such change
	volumes     volumes
	published   map[string]*published             // GPUs in ResourceSlices, by node
	allocated   map[string]map[string]*allocation // allocated ResourceClaims, by node and claim
	residents   map[string]map[types.UID]resident // pods that use resources, by node
	managed     map[types.UID]work.Owner          // gpupool's pods; the zero Owner while one is gated, or has ended
	tolerant    map[types.UID][]corev1.Toleration // of managed pods with non-default tolerations
	assignments map[work.Owner]Assignment         // the engine's assignments
	holder      map[string]work.Owner             // by device

	lowestPriority int32 // no pod of gpupool's has had a lower one, and it is at most 0
}

// New returns an empty inventory. namespace is gpupool's own, and tolerate lists the keys of taints that do
// not keep it off a node. With exactDevices gpupool also chooses the whole GPUs that DRA offers.
func New(namespace string, tolerate []string, exactDevices bool) *Inventory {
	return &Inventory{
		namespace: namespace, tolerate: tolerate, exactDevices: exactDevices,
		byName: map[string]*node{}, published: map[string]*published{}, allocated: map[string]map[string]*allocation{},
		residents: map[string]map[types.UID]resident{}, managed: map[types.UID]work.Owner{},
		assignments: map[work.Owner]Assignment{}, holder: map[string]work.Owner{}, tolerant: map[types.UID][]corev1.Toleration{},
	}
}

// ChoosesDevices reports whether gpupool also chooses the whole GPUs that DRA offers.
func (inv *Inventory) ChoosesDevices() bool { return inv.exactDevices }

// node is a Kubernetes node, and the host that it is to the engine.
type node struct {
	*corev1.Node

	original *corev1.Node // without the GPUs from ResourceSlices; nil if it uses the device plugin
	host     gpu.HostInfo
	models   map[string]gpu.Model // of its GPUs
	hasMIG   bool                 // some of its GPUs are partitioned
}

// Observe lists the nodes with GPUs as hosts.
func (inv *Inventory) Observe() driver.Inventory {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	var out driver.Inventory
	ours := map[string]bool{}
	for _, p := range inv.assignments { // order: a set
		ours[p.Host] = ours[p.Host] || len(p.GPUs) > 0
	}
	for _, name := range slices.Sorted(maps.Keys(inv.byName)) {
		n := inv.byName[name]
		switch {
		case len(n.host.GPUs) == 0 && !ours[name] && podinfo.GPUsIn(n.Status.Capacity) != nil && isReady(n.Node):
			// Only kube-scheduler can place its GPUs. It is a host without any, as a task for quota alone needs one.
		case len(n.host.GPUs) == 0 && !ours[name] && !hadGPUs(n.Node):
			continue
		case !isReady(n.Node), len(n.host.GPUs) == 0: // A restarted kubelet reports no GPUs while its pods keep running.
			out.Unreachable = append(out.Unreachable, name)
			continue
		}
		h := n.host
		_, has := inv.freeLoad(n)
		h.CPUMilli, h.MemMiB = has.CPUMilli, has.Bytes/podinfo.MiB
		out.Hosts = append(out.Hosts, h)
		for _, key := range slices.Sorted(maps.Keys(n.models)) {
			m := n.models[key]
			if i := slices.IndexFunc(out.Models, func(m gpu.Model) bool { return m.Key == key }); i < 0 {
				out.Models = append(out.Models, m)
			} else if m.BaseKey != "" && m.Profiles[0].MemoryMiB < out.Models[i].Profiles[0].MemoryMiB { // drivers differ, and the least is safe
				out.Models[i] = m
			}
		}
		out.Verdicts = append(out.Verdicts, inv.verdicts(n)...)
	}
	for o, p := range inv.assignments { // order: the result is unordered
		out.Parts = append(out.Parts, driver.ObservedPart{Host: p.Host, Owner: o})
	}
	return out
}

// hadGPUs reports whether a device plugin has ever registered GPUs on a node. The kubelet keeps the
// resource with a capacity of zero while the plugin is away.
func hadGPUs(n *corev1.Node) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(n.Status.Capacity)), podinfo.IsGPU)
}

// UpdateNode records the latest state of a node.
func (inv *Inventory) UpdateNode(n *corev1.Node, gone bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.setNode(n, gone)
}

func (inv *Inventory) setNode(n *corev1.Node, gone bool) {
	old := cmp.Or(inv.byName[n.Name], &node{Node: &corev1.Node{}})
	updated := &node{Node: &corev1.Node{}}
	delete(inv.byName, n.Name)
	if !gone {
		updated = nodeOf(n)
		if p := inv.published[n.Name]; p != nil && len(updated.host.GPUs) == 0 {
			p.addTo(updated)
		}
		inv.byName[n.Name] = updated
	}
	if old.hasMIG {
		inv.migNodes--
	}
	if updated.hasMIG {
		inv.migNodes++
	}
	had := podinfo.GPUsIn(old.Status.Capacity)
	has := podinfo.GPUsIn(updated.Status.Capacity)
	if !maps.Equal(had, has) || (old.original == nil) != (updated.original == nil) || has != nil && !(maps.Equal(old.Labels, updated.Labels) && reflect.DeepEqual(old.Spec, updated.Spec)) {
		inv.changes++
		clear(inv.eligible)
	}
}

const replicasMayRepeat = "it is a replica, and two of those may be the same GPU"

// nodeOf describes a node. It lists all GPUs in its capacity, including those that are not
// allocatable now.
func nodeOf(n *corev1.Node) *node {
	h := gpu.HostInfo{Name: n.Name, Labels: map[string]string{}}
	for key, as := range map[string]string{corev1.LabelTopologyZone: "zone", "rack": "rack", "topology.kubernetes.io/rack": "rack"} { // order: one of them is set
		if v := n.Labels[key]; v != "" {
			h.Labels[as] = v
		}
	}
	whole, mig := gpusIn(n)
	capabilities := podCapabilities()
	if advertisedBy(n, podinfo.ResourceGPU).replicas > 1 {
		h.Sharing, capabilities.NoMultiGPU = gpu.SharingReplicas, replicasMayRepeat
	}
	if slices.ContainsFunc(mig, func(m gpu.Model) bool { return m.Replica }) {
		h.Sharing = gpu.SharingReplicas
	}
	x := &node{Node: n, models: map[string]gpu.Model{}, hasMIG: len(mig) > 0}
	for i, m := range whole {
		h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: DeviceID(n.Name, strconv.Itoa(i)), Model: m.Key, Capabilities: capabilities})
		x.models[m.Key] = m
	}
	for i, m := range mig {
		h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: DeviceID(n.Name, "mig-"+strconv.Itoa(i)), Model: m.Key, Capabilities: podCapabilities()})
		x.models[m.Key] = m
	}
	x.host = h
	return x
}

// DeviceID names a GPU by its node and its number there, or an instance of one.
func DeviceID(node, number string) string { return node + "/" + number }

func isReady(n *corev1.Node) bool {
	return slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

// IsUnreachable reports whether a node was deleted, or its kubelet has stopped reporting.
func (inv *Inventory) IsUnreachable(name string) bool {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[name]
	return n == nil || slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionUnknown
	})
}

// AcceptsPods reports whether a node exists, and is neither cordoned nor tainted against gpupool's pods.
func (inv *Inventory) AcceptsPods(name string) bool {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[name]
	return n != nil && inv.whyUnschedulable(n.Node) == ""
}

// ReadyGPUNodes lists the nodes that have GPUs and are ready, by name.
func (inv *Inventory) ReadyGPUNodes() (names []string) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(inv.byName)) {
		if n := inv.byName[name]; len(n.host.GPUs) > 0 && isReady(n.Node) {
			names = append(names, name)
		}
	}
	return names
}

// verdicts cordons the GPUs that the engine cannot use: all GPUs of an unschedulable node, and otherwise as many
// as other pods use or the device plugin has withdrawn. Kubernetes reports only their number, so idle GPUs are
// cordoned first.
func (inv *Inventory) verdicts(n *node) (out []driver.Verdict) {
	nodeReason, deviceReasons := inv.whyUnschedulable(n.Node), inv.exactGPUs(n)
	missing, why := inv.unavailable(n)
	var busy []string
	for _, g := range slices.Backward(n.host.GPUs) {
		reason, exact := deviceReasons[g.ID]
		reason = cmp.Or(nodeReason, reason)
		if reason != "" {
			out = append(out, driver.Verdict{GPUID: g.ID, Action: gpu.VerdictCordon, Why: reason})
		}
		if reason != "" || exact {
			continue
		}
		if inv.isAssigned(g.ID) {
			busy = append(busy, g.ID)
		}
		for _, r := range resourcesOf(n, n.models[g.Model]) {
			if free := inv.countIdle(g.ID, n.models[g.Model], r); missing[r] > 0 && free > 0 {
				missing[r] -= free
				out = append(out, driver.Verdict{GPUID: g.ID, Action: gpu.VerdictCordon, Why: why})
				break
			}
		}
	}
	// A device that fails under a pod must not go to the next task when that pod ends.
	unhealthy := podinfo.Amount(n.Status.Capacity, podinfo.ResourceGPU) - podinfo.Amount(n.Status.Allocatable, podinfo.ResourceGPU)
	for _, id := range busy[:max(0, min(unhealthy, missing[podinfo.ResourceGPU], len(busy)))] {
		out = append(out, driver.Verdict{GPUID: id, Action: gpu.VerdictCordon, Why: why})
	}
	return out
}

// unavailable returns how much of each of a node's GPU resources the engine cannot use, and why.
func (inv *Inventory) unavailable(n *node) (missing podinfo.GPUCounts, why string) {
	missing = podinfo.GPUCounts{}
	for _, r := range slices.Sorted(maps.Keys(podinfo.GPUsIn(n.Status.Capacity))) {
		has := podinfo.Amount(n.Status.Capacity, r)
		now := podinfo.Amount(n.Status.Allocatable, r)
		missing[r] = has - now
		if has > now {
			why = fmt.Sprintf("the node offers %d of %d %s", now, has, r)
		}
	}
	var foreign []string
	for _, x := range inv.residents[n.Name] { // order: sums, and the least text
		if x.gpus == nil || inv.holdsDevices(x.owner, n.Name) {
			continue
		}
		for r, k := range x.gpus { // order: sums
			missing[r] += k
		}
		if x.owner == (work.Owner{}) {
			foreign = append(foreign, "pod "+x.name+" uses it, and is not managed by gpupool")
		} else {
			foreign = append(foreign, "pod "+x.name+" uses it, and was placed by kube-scheduler")
		}
	}
	if len(foreign) > 0 {
		why = cmp.Or(why, slices.Min(foreign))
	}
	for _, name := range slices.Sorted(maps.Keys(inv.allocated[n.Name])) {
		a, p := inv.allocated[n.Name][name], inv.published[n.Name]
		if p == nil || a.byLimit || inv.isAccounted(a, n.Name) {
			continue
		}
		for _, d := range a.devices {
			if at, known := p.footprints[d]; known && (!at.exact || n.original == nil) {
				missing[podinfo.ResourceGPU]++
				why = cmp.Or(why, "the ResourceClaim "+name+" uses it, and belongs to no pod that gpupool has placed")
			}
		}
	}
	return missing, why
}

// NodeAddress returns a node's internal IP address, else its external one, else its name.
func (inv *Inventory) NodeAddress(name string) string {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[name]
	if n == nil {
		return name
	}
	for _, kind := range []corev1.NodeAddressType{corev1.NodeInternalIP, corev1.NodeExternalIP} {
		for _, a := range n.Status.Addresses {
			if a.Type == kind {
				return a.Address
			}
		}
	}
	return name
}
