// Package inventory caches a cluster's nodes with their GPUs, MIG instances, DRA devices and volumes, the pods' usage
// of them, and the assignments of gpupool's scheduling engine. It decides where a pod fits, and calls no API server.
package inventory

import (
	"cmp"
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
	namespace             string   // gpupool's own
	tolerate              []string // keys of the taints that managed pods tolerate
	gpupoolChoosesDevices bool     // with DRA, gpupool chooses whole GPUs as well as MIG instances

	latestClaimVersion atomic.Int64 // the newest resource version that the watch of claims has delivered

	mu                sync.Mutex
	byName            map[string]*node
	unlabelled        map[string]bool        // the nodes that have lost GPU labels
	instanceTypes     map[string]gpu.Model   // the whole GPUs of each type that has had a node
	migNodes          int                    // nodes with MIG instances
	generation        int                    // counts the changes that can make other nodes eligible for a pod
	eligible          map[string]Eligibility // a cache, cleared by each such change
	volumes           volumes
	draPools          map[string]*draPool               // GPUs in ResourceSlices, by node
	allocated         map[string]map[string]*allocation // allocated ResourceClaims, by node and claim
	boundPods         map[string]map[types.UID]boundPod // pods that have not ended, by node
	memberByPod       map[types.UID]work.Owner          // each managed pod's task member; zero while the pod is gated, or has ended
	customTolerations map[types.UID][]corev1.Toleration // of managed pods with non-default tolerations
	assignments       map[work.Owner]Assignment         // the engine's assignments
	holder            map[string]work.Owner             // the member that each device ID is assigned to

	lowestPriority int32 // the lowest priority seen on a managed pod; at most 0
}

// New returns an empty inventory. namespace is gpupool's own, and tolerate lists the keys of the taints that managed
// pods tolerate. With gpupoolChoosesDevices gpupool also chooses the whole GPUs that DRA offers.
func New(namespace string, tolerate []string, gpupoolChoosesDevices bool) *Inventory {
	return &Inventory{
		namespace:             namespace,
		tolerate:              tolerate,
		gpupoolChoosesDevices: gpupoolChoosesDevices,
		byName:                map[string]*node{},
		unlabelled:            map[string]bool{},
		instanceTypes:         map[string]gpu.Model{},
		draPools:              map[string]*draPool{},
		allocated:             map[string]map[string]*allocation{},
		boundPods:             map[string]map[types.UID]boundPod{},
		memberByPod:           map[types.UID]work.Owner{},
		assignments:           map[work.Owner]Assignment{},
		holder:                map[string]work.Owner{},
		customTolerations:     map[types.UID][]corev1.Toleration{},
		volumes:               volumes{map[string]volumeClaim{}, map[string]*volumeAffinity{}, map[string]bool{}},
	}
}

// ChoosesDevices reports whether gpupool also chooses the whole GPUs that DRA offers.
func (inv *Inventory) ChoosesDevices() bool { return inv.gpupoolChoosesDevices }

// node is a Kubernetes node together with its description as a host for the engine.
type node struct {
	*corev1.Node

	nodeBeforeDRA *corev1.Node // the node before GPUs from ResourceSlices were added; nil with the device plugin
	described     *corev1.Node // the node with its last known GPU labels; see withGPULabelsOf
	host          gpu.HostInfo
	models        map[string]gpu.Model // of its GPUs
	hasMIG        bool                 // some of its GPUs are partitioned
}

func (n *node) hasGPUs() bool { return len(n.host.GPUs) > 0 }

func (n *node) lists(id string) bool {
	return slices.ContainsFunc(n.host.GPUs, func(g gpu.GPUInfo) bool { return g.ID == id })
}

// Observe lists the nodes with GPUs as hosts.
func (inv *Inventory) Observe() (out driver.Inventory) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	hasAssignedGPUs := map[string]bool{}
	for _, p := range inv.assignments { // map order is irrelevant: a set
		hasAssignedGPUs[p.Host] = hasAssignedGPUs[p.Host] || len(p.GPUs) > 0
	}
	for _, name := range slices.Sorted(maps.Keys(inv.byName)) {
		n := inv.byName[name]
		switch {
		case !n.hasGPUs() && !hasAssignedGPUs[name] && podinfo.GPUsIn(n.Status.Capacity) != nil && isReady(n.Node):
			// Only kube-scheduler can place pods on this node's GPUs. Report it as a host without GPUs, because a task
			// that is admitted by quota alone still needs a host.
		case !n.hasGPUs() && !hasAssignedGPUs[name] && !hadGPUs(n.Node) && !inv.runsMember(name): // It is not a GPU node.
			continue
		case !isReady(n.Node), !n.hasGPUs(): // A restarted kubelet reports no GPUs while its pods keep running.
			out.Unreachable = append(out.Unreachable, name)
			continue
		}
		h := n.host
		_, capacity := inv.freeCPUAndMemory(n)
		h.CPUMilli, h.MemMiB = capacity.CPUMilli, capacity.MemoryBytes/podinfo.MiB
		out.Hosts = append(out.Hosts, h)
		for _, key := range slices.Sorted(maps.Keys(n.models)) {
			m := n.models[key]
			if i := slices.IndexFunc(out.Models, func(m gpu.Model) bool { return m.Key == key }); i < 0 {
				out.Models = append(out.Models, m)
			} else if m.MIGOnlyBaseKey != "" && m.Profiles[0].MemoryMiB < out.Models[i].Profiles[0].MemoryMiB {
				// MIGOnlyBaseKey marks a GPU with a fixed MIG layout. A profile's memory varies by driver version, and
				// the smallest is safe.
				out.Models[i] = m
			}
		}
		out.Verdicts = append(out.Verdicts, inv.cordonVerdicts(n)...)
		out.Verdicts = append(out.Verdicts, inv.withdrawnVerdicts(n)...)
	}
	for o, p := range inv.assignments { // map order is irrelevant: the result is unordered
		out.Parts = append(out.Parts, driver.ObservedPart{Host: p.Host, Owner: o})
	}
	return out
}

// runsMember reports whether the pod of some task is bound to a node.
func (inv *Inventory) runsMember(node string) bool {
	for _, bound := range inv.boundPods[node] { // map order is irrelevant: any one is enough
		if bound.owner != (work.Owner{}) && bound.gpus != nil {
			return true
		}
	}
	return false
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

// setNode is UpdateNode with the lock held. In its comparisons, an empty node stands for one that does not exist.
func (inv *Inventory) setNode(n *corev1.Node, gone bool) {
	old := cmp.Or(inv.byName[n.Name], &node{Node: &corev1.Node{}})
	updated := &node{Node: &corev1.Node{}}
	delete(inv.byName, n.Name)
	delete(inv.unlabelled, n.Name)
	if !gone {
		updated = nodeOf(withGPULabelsOf(old.described, n))
		updated.Node = n
		if updated.described != n {
			inv.unlabelled[n.Name] = true
		}
		if inv.isExcluded(n, nil /* tolerations */) {
			updated.host.Labels[gpu.LabelTainted] = "true"
		}
		if p := inv.draPools[n.Name]; p != nil && !updated.hasGPUs() {
			p.addTo(updated)
		}
		inv.byName[n.Name] = updated
		inv.learnInstanceType(updated)
	}
	if old.hasMIG {
		inv.migNodes--
	}
	if updated.hasMIG {
		inv.migNodes++
	}
	oldGPUs := podinfo.GPUsIn(old.Status.Capacity)
	newGPUs := podinfo.GPUsIn(updated.Status.Capacity)
	switchedToOrFromDRA := (old.nodeBeforeDRA == nil) != (updated.nodeBeforeDRA == nil)
	// The cache of eligible nodes is stale if the node's GPUs have changed, or the labels or spec of a GPU node.
	if !maps.Equal(oldGPUs, newGPUs) || switchedToOrFromDRA ||
		newGPUs != nil && !(maps.Equal(old.Labels, updated.Labels) && reflect.DeepEqual(old.Spec, updated.Spec)) {
		inv.generation++
		clear(inv.eligible)
	}
}

const replicaNoMultiGPUReason = "it is a replica, and two of those may be the same GPU"

// nodeOf describes a node. It lists all GPUs in its capacity, including those that are not
// allocatable now.
func nodeOf(n *corev1.Node) *node {
	h := gpu.HostInfo{Name: n.Name, Labels: map[string]string{}}
	rack := cmp.Or(n.Labels["topology.kubernetes.io/rack"], n.Labels["rack"])
	for hostLabel, v := range map[string]string{"zone": n.Labels[corev1.LabelTopologyZone], "rack": rack} { // map order is irrelevant: the keys differ
		if v != "" {
			h.Labels[hostLabel] = v
		}
	}
	whole, mig := gpusIn(n)
	capabilities := podCapabilities()
	if gfdLabelsOf(n, podinfo.ResourceGPU).replicas > 1 { // The device plugin advertises each GPU several times.
		h.Sharing = gpu.SharingReplicas
		capabilities.NoMultiGPUReason = replicaNoMultiGPUReason
	}
	if slices.ContainsFunc(mig, func(m gpu.Model) bool { return m.TimeSlicedReplica }) {
		h.Sharing = gpu.SharingReplicas
	}
	x := &node{Node: n, described: n, host: h, models: map[string]gpu.Model{}, hasMIG: len(mig) > 0}
	for i, m := range whole {
		x.addGPU(DeviceID(n.Name, strconv.Itoa(i)), m, capabilities)
	}
	for i, m := range mig {
		x.addGPU(DeviceID(n.Name, "mig-"+strconv.Itoa(i)), m, podCapabilities())
	}
	return x
}

func (n *node) addGPU(id string, m gpu.Model, capabilities gpu.Capabilities) {
	n.host.GPUs = append(n.host.GPUs, gpu.GPUInfo{ID: id, Model: m.Key, Capabilities: capabilities})
	n.models[m.Key] = m
}

// DeviceID returns the ID of a GPU or MIG instance, from its node and its node-local identifier.
func DeviceID(node, number string) string { return node + "/" + number }

func isReady(n *corev1.Node) bool {
	return readiness(n) == corev1.ConditionTrue
}

// readiness returns the status of a node's Ready condition, or "" if it has none.
func readiness(n *corev1.Node) corev1.ConditionStatus {
	for _, c := range n.Status.Conditions {
		if c.Type == corev1.NodeReady {
			return c.Status
		}
	}
	return ""
}

// IsUnreachable reports whether a node was deleted, or its kubelet has stopped reporting.
func (inv *Inventory) IsUnreachable(name string) bool {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[name]
	return n == nil || readiness(n.Node) == corev1.ConditionUnknown
}

// Node returns a node, which must not be modified. It is empty if there is none of that name.
func (inv *Inventory) Node(name string) *corev1.Node {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if n := inv.byName[name]; n != nil {
		return n.Node
	}
	return &corev1.Node{}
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
		if n := inv.byName[name]; n.hasGPUs() && isReady(n.Node) {
			names = append(names, name)
		}
	}
	return names
}

// NodeAddress returns a node's internal IP address, else its external one, else its name.
func (inv *Inventory) NodeAddress(name string) string {
	n := inv.Node(name)
	for _, kind := range []corev1.NodeAddressType{corev1.NodeInternalIP, corev1.NodeExternalIP} {
		for _, a := range n.Status.Addresses {
			if a.Type == kind {
				return a.Address
			}
		}
	}
	return name
}
