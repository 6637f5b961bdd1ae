package inventory

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// gpupool evaluates the part of kube-scheduler's filters that depends only on a pod and a node:
// before the pod is queued, while it waits, and once more before it is ungated. The other filters
// are left to kube-scheduler, which may then choose another node (see intake/follow.go).

// WhyBlocked returns the reason that a pod cannot be scheduled on any node yet, or "". Such a pod is not queued,
// since it would waste its GPUs.
func (inv *Inventory) WhyBlocked(p *corev1.Pod) string {
	for _, g := range p.Spec.SchedulingGates {
		if g.Name != podinfo.Gate {
			return "it has the scheduling gate " + g.Name
		}
	}
	inv.mu.Lock()
	defer inv.mu.Unlock()
	_, notReadyReason := inv.volumes.constraints(p)
	return notReadyReason
}

// Eligibility is the set of nodes that have a pod's kind of GPU and match its selectors, tolerations, volumes and
// other resources.
type Eligibility struct {
	All   bool     // every node with that kind of GPU matches; Names is then nil
	Names []string // sorted, and shared between pods
	Key   string   // the same for pods with the same constraints

	lacksLabels bool // a node would match, but has lost its GPU labels
}

// maxEligibilities bounds the cache of EligibleNodes.
const maxEligibilities = 1000

// EligibleNodes evaluates a pod against every node, once for all pods with the same constraints.
// usesClaims is true if the pod gets its GPUs through ResourceClaims.
func (inv *Inventory) EligibleNodes(p *corev1.Pod, usesClaims bool) Eligibility {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	localVolumes, _ := inv.volumes.constraints(p)
	requested, _ := podinfo.GPUsOf(p).Only()
	required := podinfo.RequiredNodeAffinity(p)
	other := podinfo.OtherRequests(p)
	avoided := inv.avoidedDomains(p) // the topology domains that its pod anti-affinity rules out

	// The cache key is the JSON of all the pod's constraints. These types always marshal.
	key, _ := json.Marshal([]any{p.Spec.NodeSelector, required, localVolumes, requested, usesClaims, other, p.Spec.Tolerations, avoided})
	if e, known := inv.eligible[string(key)]; known {
		return e
	}

	e := Eligibility{All: true, Key: string(key)}
	selector := nodeaffinity.GetRequiredNodeAffinity(p)
	for name, n := range inv.byName { // map order is irrelevant: sorted below
		if podinfo.Amount(n.Status.Capacity, requested) == 0 && !n.awaitsPlugin(requested) {
			continue // A node without this kind of GPU does not count against e.All.
		}
		// A pod with claims needs a node whose GPUs are published through DRA. A pod without claims can use such a node
		// only if its limit requests whole GPUs.
		isDRANode := n.nodeBeforeDRA != nil
		wholeGPUsByLimit := !usesClaims && requested == podinfo.ResourceGPU
		usable := (usesClaims == isDRANode) || wholeGPUsByLimit
		usable = usable && !inv.isExcluded(n.Node, p.Spec.Tolerations) && !avoided.contain(n)
		usable = usable && insufficientResource(other, n.Node, nil) == "" && inv.volumes.reachableFrom(localVolumes, n.Node)
		if matches, _ := selector.Match(n.Node); matches && usable { // A malformed selector matches nothing.
			e.Names = append(e.Names, name)
			continue
		}
		e.All = false
		matched, _ := selector.Match(n.described)
		e.lacksLabels = e.lacksLabels || matched && usable
	}
	slices.Sort(e.Names)
	if e.All {
		e.Names = nil
	}

	if inv.eligible == nil || len(inv.eligible) >= maxEligibilities {
		inv.eligible = map[string]Eligibility{}
	}
	inv.eligible[e.Key] = e
	return e
}

// AwaitsLabels reports whether all nodes that a pod could use have lost the GPU labels that it selects.
func (inv *Inventory) AwaitsLabels(p *corev1.Pod) bool {
	inv.mu.Lock()
	isRuledOut := len(inv.unlabelled) == 0
	inv.mu.Unlock()
	if isRuledOut {
		return false
	}
	e := inv.EligibleNodes(p, false /* usesClaims */)
	return e.lacksLabels && len(e.Names) == 0
}

// awaitsPlugin reports whether a node had a resource, and has no GPUs at all now, as after a restart of its
// kubelet. Pods that select it keep waiting in the queue.
func (n *node) awaitsPlugin(r corev1.ResourceName) bool {
	_, had := n.Status.Capacity[r]
	return had && !n.hasGPUs()
}

// Intersect returns the nodes that both allow.
func (e Eligibility) Intersect(o Eligibility) Eligibility {
	switch {
	case o.All || o.Key == e.Key:
		return e
	case e.All:
		return o
	}
	both := slices.DeleteFunc(slices.Clone(e.Names), func(name string) bool { return !o.allows(name) })
	return Eligibility{Names: both, Key: e.Key + o.Key}
}

func (e Eligibility) allows(node string) bool {
	_, found := slices.BinarySearch(e.Names, node)
	return e.All || found
}

// CheckFit returns an error if kube-scheduler would not bind a pod to a node now. The engine's view of the nodes
// can be several seconds old.
func (inv *Inventory) CheckFit(p *corev1.Pod, node string) error {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[node]
	if n == nil {
		return errors.New("there is no node " + node)
	}
	if reason := inv.untoleratedReason(n.Node, p.Spec.Tolerations); reason != "" {
		return fmt.Errorf("node %s accepts no pods: %s", node, reason)
	}
	localVolumes, _ := inv.volumes.constraints(p)
	if matches, _ := nodeaffinity.GetRequiredNodeAffinity(p).Match(n.Node); !matches || !inv.volumes.reachableFrom(localVolumes, n.Node) {
		return fmt.Errorf("pod %s or its volumes cannot be placed on node %s", p.Name, node)
	}

	needs := podinfo.HostRequestsOf(p)
	if free, _ := inv.freeCPUAndMemory(n); needs.CPUMilli > free.CPUMilli || needs.MemoryBytes > free.MemoryBytes {
		return fmt.Errorf("other pods are using the CPU or memory that pod %s needs on node %s", p.Name, node)
	}
	for r, wanted := range podinfo.GPUsOf(p) { // map order is irrelevant: any one is enough
		if free := inv.freeGPUs(n, r); wanted > free {
			return fmt.Errorf("node %s has %d %s free, and pod %s needs %d", node, max(free, 0), r, p.Name, wanted)
		}
	}
	return nil
}

// MayPreemptOtherNamespace reports whether kube-scheduler could preempt, on behalf of p, a pod that gpupool has placed
// in another namespace. That matters because kube-scheduler ignores gpupool's guaranteed quotas.
func (inv *Inventory) MayPreemptOtherNamespace(p *corev1.Pod) bool {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	priority := podinfo.PriorityOf(p)
	if priority <= inv.lowestPriority || !podinfo.MayPreempt(p) {
		return false
	}
	for _, podsOnNode := range inv.boundPods { // map order is irrelevant: any one is enough
		for _, bound := range podsOnNode { // map order is irrelevant: any one is enough
			// Only gpupool's pods have an owner.
			if bound.owner != (work.Owner{}) && bound.priority < priority &&
				bound.pod.Namespace != p.Namespace {
				return true
			}
		}
	}
	return false
}

// CheckNoEviction returns an error if kube-scheduler might preempt another namespace's pod to place p. The pod must fit
// its assigned node or, if it is admitted by quota only, any eligible node. kube-scheduler does not preempt for DRA
// devices.
func (inv *Inventory) CheckNoEviction(p *corev1.Pod, s runner.Spec) (err error) {
	quotaOnly := len(s.Devices) == 0
	// A pod that is admitted by quota only has no assigned GPUs, and kube-scheduler chooses its node. It needs no check
	// if it uses DRA, is already bound, or has a node where preemption is safe.
	if !inv.MayPreemptOtherNamespace(p) ||
		quotaOnly && (len(p.Spec.ResourceClaims) > 0 || p.Spec.NodeName != "" || inv.NodeForPreemption(p) != "") {
		return nil
	}

	nodes := []string{s.Host}
	if quotaOnly {
		eligible := inv.EligibleNodes(p, false /* usesClaims */)
		nodes = slices.DeleteFunc(inv.ReadyGPUNodes(), func(name string) bool { return !eligible.allows(name) })
	}
	for _, name := range nodes {
		if err = cmp.Or(inv.CheckFit(p, name), inv.checkOtherResources(p, name)); err == nil {
			break
		}
	}
	return err
}

// checkOtherResources returns an error if p needs a resource other than CPU, memory and GPUs that is exhausted on a
// node, and that a managed pod of another namespace is using.
func (inv *Inventory) checkOtherResources(p *corev1.Pod, node string) error {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n, residents := inv.byName[node], inv.boundPods[node]
	if n == nil {
		return nil
	}
	// Find a resource, such as an RDMA device, of which too little is left for p. Then see who uses it.
	exhausted := insufficientResource(podinfo.OtherRequests(p), n.Node, residents)
	for _, bound := range residents { // map order is irrelevant: any one is enough
		if exhausted != "" && bound.otherRequests[exhausted] > 0 &&
			bound.owner != (work.Owner{}) && // gpupool manages the pod.
			bound.pod.Namespace != p.Namespace {
			return fmt.Errorf("pods of another namespace are using the %s that pod %s needs on node %s", exhausted, p.Name, node)
		}
	}
	return nil
}
