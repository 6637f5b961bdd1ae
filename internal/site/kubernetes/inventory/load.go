package inventory

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// insufficientResource returns a wanted resource of which a node has too little left after the requests of pods, or "".
func insufficientResource(wanted podinfo.Amounts, n *corev1.Node, pods map[types.UID]boundPod) corev1.ResourceName {
	for _, r := range slices.Sorted(maps.Keys(wanted)) {
		free := n.Status.Allocatable.Name(r, "").Value()
		if strings.HasPrefix(string(r), podinfo.HostPortPrefix) {
			free = 1 // Only one pod on a node can use a given host port.
		}
		for _, x := range pods { // map order is irrelevant: a sum
			free -= x.otherRequests[r]
		}
		if wanted[r] > free {
			return r
		}
	}
	return ""
}

// boundPod is the resource usage of a pod that is bound to a node.
type boundPod struct {
	podinfo.HostRequests
	gpus          podinfo.GPUCounts
	otherRequests podinfo.Amounts
	priority      int32
	pod           *corev1.Pod // only a summary, unless it has GPUs
	name          string      // NAMESPACE/NAME; empty unless it has GPUs
	owner         work.Owner  // zero: it is not gpupool's
}

// UpdatePod records a pod's resource usage on its node. o identifies the task member that the pod runs, and is zero if
// there is none.
func (inv *Inventory) UpdatePod(p *corev1.Pod, o work.Owner, gone bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()

	// Track the pods that are gated or belong to a task. A gated or ended pod has the zero owner.
	isMember := o != work.Owner{}
	switch {
	case gone || (!isMember && !podinfo.IsGated(p)):
		delete(inv.memberByPod, p.UID)
	case podinfo.IsTerminal(p): // its claims are about to be released
		inv.memberByPod[p.UID] = work.Owner{}
	default:
		inv.memberByPod[p.UID] = o
	}

	delete(inv.customTolerations, p.UID)
	if _, managed := inv.memberByPod[p.UID]; managed &&
		!podinfo.IsTerminal(p) &&
		slices.ContainsFunc(p.Spec.Tolerations, inv.isCustomToleration) {
		inv.customTolerations[p.UID] = p.Spec.Tolerations
	}

	// Only a bound pod uses a node's resources.
	node := p.Spec.NodeName
	if node == "" {
		return
	}
	bound := boundPod{
		HostRequests:  podinfo.HostRequestsOf(p),
		gpus:          podinfo.GPUsOf(p),
		otherRequests: podinfo.OtherRequests(p),
		priority:      podinfo.PriorityOf(p),
		owner:         o,
		pod:           p,
	}
	if isMember {
		inv.lowestPriority = min(inv.lowestPriority, bound.priority)
	}
	if !isMember && p.Spec.Priority != nil && *p.Spec.Priority < 0 {
		// kube-scheduler preempts such a pod for any ordinary one, so its CPU and memory count as free.
		bound.HostRequests = podinfo.HostRequests{}
	}

	usesNothing := bound.HostRequests == (podinfo.HostRequests{}) && bound.gpus == nil && bound.otherRequests == nil
	if gone || podinfo.IsTerminal(p) || usesNothing {
		delete(inv.boundPods[node], p.UID)
		if len(inv.boundPods[node]) == 0 {
			delete(inv.boundPods, node)
		}
		return
	}
	if bound.gpus != nil {
		bound.name = podinfo.FullName(p)
	}
	if inv.boundPods[node] == nil {
		inv.boundPods[node] = map[types.UID]boundPod{}
	}
	inv.boundPods[node][p.UID] = bound
}

// freeCPUAndMemory returns a node's free CPU and memory, and the capacity to report to the scheduling engine. That
// capacity is the free amount plus the usage of the engine's own tasks. The caller holds the lock.
func (inv *Inventory) freeCPUAndMemory(n *node) (free, capacity podinfo.HostRequests) {
	free = podinfo.HostRequests{CPUMilli: n.Status.Allocatable.Cpu().MilliValue(), MemoryBytes: n.Status.Allocatable.Memory().Value()}
	var leased podinfo.HostRequests
	for _, bound := range inv.boundPods[n.Name] { // map order is irrelevant: sums
		free.CPUMilli -= bound.CPUMilli
		free.MemoryBytes -= bound.MemoryBytes
		assignment, assigned := inv.assignments[bound.owner]
		if !assigned || assignment.Host != n.Name {
			continue
		}
		if assignment.budget != nil { // Count no more than the engine allocated (the budget), even if the pod requests more.
			bound.HostRequests = podinfo.HostRequests{
				CPUMilli:    min(bound.CPUMilli, assignment.budget.CPUMilli),
				MemoryBytes: min(bound.MemoryBytes, assignment.budget.MemoryBytes),
			}
		}
		leased.CPUMilli += bound.CPUMilli
		leased.MemoryBytes += bound.MemoryBytes
	}
	return podinfo.HostRequests{CPUMilli: max(0, free.CPUMilli), MemoryBytes: max(0, free.MemoryBytes)},
		podinfo.HostRequests{CPUMilli: max(0, free.CPUMilli+leased.CPUMilli), MemoryBytes: max(0, free.MemoryBytes+leased.MemoryBytes)}
}

// workerMemoryPercent scales the memory request of a model worker (a pod that runs inference engines). A worker with
// 2 of a node's 8 GPUs requests 75 % of a quarter of the node's memory. The rest is left for DaemonSets.
const workerMemoryPercent = 75

// ReserveMemory sizes a worker's host memory, which holds the weights of sleeping models. The limit is the most that
// those models can use, capped by the node's memory. The request is only the worker's share, capped by the free memory,
// so that the node's other GPUs stay usable. The model scheduler stops sleeping inference engines when other pods need
// the rest.
func (inv *Inventory) ReserveMemory(r *corev1.ResourceRequirements, host string, mibPerGPU int64) {
	// milli is the size of the worker in thousandths of a GPU. Without a GPU limit, it counts as one GPU.
	milli := int64(cmp.Or(inv.QuotaFor(podinfo.GPUsIn(r.Limits)), 1000))
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[host]
	if n == nil || !n.hasGPUs() {
		return
	}
	nodeMiB := n.Status.Allocatable.Memory().Value() / podinfo.MiB
	share := nodeMiB * milli / 1000 / int64(len(n.host.GPUs)) * workerMemoryPercent / 100
	free, _ := inv.freeCPUAndMemory(n)
	if share > 0 {
		limitMiB := min(max(share, mibPerGPU*milli/1000), nodeMiB)
		r.Limits[corev1.ResourceMemory] = *resource.NewQuantity(limitMiB*podinfo.MiB, resource.BinarySI)
		requestMiB := min(share, free.MemoryBytes/podinfo.MiB)
		requests := corev1.ResourceList{corev1.ResourceMemory: *resource.NewQuantity(requestMiB*podinfo.MiB, resource.BinarySI)}
		maps.Copy(requests, r.Requests) // An existing memory request takes precedence.
		r.Requests = requests
	}
}
