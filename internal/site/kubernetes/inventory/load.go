package inventory

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hostmem"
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

	if gone || podinfo.IsTerminal(p) {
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
			bound.MemoryBytes = min(bound.MemoryBytes, assignment.budget.MemoryBytes)
			if !podinfo.IsWorker(bound.pod) { // A job that may take a worker's GPUs must not be rejected for lack of its CPUs.
				bound.CPUMilli = min(bound.CPUMilli, assignment.budget.CPUMilli)
			}
		}
		leased.CPUMilli += bound.CPUMilli
		leased.MemoryBytes += bound.MemoryBytes
	}
	return podinfo.HostRequests{CPUMilli: max(0, free.CPUMilli), MemoryBytes: max(0, free.MemoryBytes)},
		podinfo.HostRequests{CPUMilli: max(0, free.CPUMilli+leased.CPUMilli), MemoryBytes: max(0, free.MemoryBytes+leased.MemoryBytes)}
}

// workerSharePercent scales the requests of a model worker (a pod that runs inference engines). A worker with 2 of a
// node's 8 GPUs requests 75 % of a quarter of the node's memory and CPUs. The rest is left for DaemonSets.
const workerSharePercent = 75

// ReserveMemory sizes a worker's host memory, which holds the weights of sleeping models. The limit is the most that
// those models can use plus their margin, capped by the node's memory. The request is only the worker's share, so that
// the node's other GPUs stay usable. The model scheduler stops sleeping inference engines when other pods need the rest.
func (inv *Inventory) ReserveMemory(r *corev1.ResourceRequirements, host string, mibPerGPU int64) {
	share, free := inv.workerShare(r, host)
	if shareMiB := share.MemoryBytes / podinfo.MiB; shareMiB > 0 {
		nodeMiB := inv.Node(host).Status.Allocatable.Memory().Value() / podinfo.MiB
		usableMiB := max(shareMiB, mibPerGPU*inv.workerMilli(r)/1000)
		maps.Copy(r.Limits, podinfo.Quantities(0, min(hostmem.LimitFor(usableMiB), nodeMiB)))
		// Without a request, Kubernetes would take the limit for it. An injected sidecar needs some memory too.
		addRequests(r, podinfo.Quantities(0, max(min(shareMiB, free.MemoryBytes/podinfo.MiB*9/10), 1)))
	}
}

// ReserveCPU requests a worker's share of its node's CPUs, without which its engines would have the least weight beside a
// training job. It leaves half of what is free to sidecars and to the pods of the other GPUs.
func (inv *Inventory) ReserveCPU(r *corev1.ResourceRequirements, host string) {
	share, free := inv.workerShare(r, host)
	addRequests(r, podinfo.Quantities(min(share.CPUMilli, free.CPUMilli/2), 0))
}

func addRequests(r *corev1.ResourceRequirements, requests corev1.ResourceList) {
	maps.Copy(requests, r.Requests) // An existing request takes precedence.
	r.Requests = requests
}

// workerMilli is the size of a worker in thousandths of a GPU. Without a GPU limit, it counts as one GPU.
func (inv *Inventory) workerMilli(r *corev1.ResourceRequirements) int64 {
	return int64(cmp.Or(inv.QuotaFor(podinfo.GPUsIn(r.Limits)), 1000))
}

// workerShare returns a worker's share of a node, and what no pod has requested there. Pods of negative priority count,
// because a worker preempts none.
func (inv *Inventory) workerShare(r *corev1.ResourceRequirements, host string) (share, free podinfo.HostRequests) {
	milli := inv.workerMilli(r)
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[host]
	if n == nil || !n.hasGPUs() {
		return share, free
	}
	free = podinfo.HostRequests{CPUMilli: n.Status.Allocatable.Cpu().MilliValue(), MemoryBytes: n.Status.Allocatable.Memory().Value()}
	shareOf := func(all int64) int64 { return all * milli / 1000 / int64(len(n.host.GPUs)) * workerSharePercent / 100 }
	share = podinfo.HostRequests{CPUMilli: shareOf(free.CPUMilli), MemoryBytes: shareOf(free.MemoryBytes)}
	for _, bound := range inv.boundPods[host] { // map order is irrelevant: sums
		used := podinfo.HostRequestsOf(bound.pod)
		free.CPUMilli -= used.CPUMilli
		free.MemoryBytes -= used.MemoryBytes
	}
	return share, free
}
