package inventory

import (
	"cmp"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// HostShortage says how pods without GPUs keep a gang from GPUs, by requesting the CPUs or the memory of their nodes.
type HostShortage struct {
	Text  string   // "" if they do not
	Nodes []string // one for each pod, where it fits once such pods have ended; nil if it needs the room of some that never end
}

// nodeRoom counts the pods of a gang that fit on a node.
type nodeRoom struct {
	name               string
	now, later, alone  int // as it is, once the pods without GPUs that run to completion have ended, and without any of them
	free, others, size podinfo.HostRequests
}

// HostShortageOf judges a gang of pods that are like the largest. It looks at the free GPUs first, and then at those that running
// jobs will give back.
func (inv *Inventory) HostShortageOf(pods []*corev1.Pod) HostShortage {
	var needs podinfo.HostRequests
	needs.CPUMilli, needs.MemoryBytes = podinfo.MaxRequests(pods)
	needs.MemoryBytes *= podinfo.MiB
	largest := slices.MaxFunc(pods, func(a, b *corev1.Pod) int {
		return podinfo.GPUsOf(a)[podinfo.ResourceGPU] - podinfo.GPUsOf(b)[podinfo.ResourceGPU]
	})
	if needs == (podinfo.HostRequests{}) {
		return HostShortage{}
	}
	for _, afterJobs := range []bool{false, true} {
		var rooms []nodeRoom
		var now, alone int
		inv.forEachCandidateNode(largest, func(n *node) {
			if room := inv.roomOf(n, largest, needs, afterJobs); room.alone > 0 {
				rooms, now, alone = append(rooms, room), now+room.now, alone+room.alone
			}
		})
		if now >= len(pods) {
			break
		}
		if alone >= len(pods) {
			return shortageIn(rooms, len(pods), needs)
		}
	}
	return HostShortage{}
}

// roomOf is called with the lock held.
func (inv *Inventory) roomOf(n *node, p *corev1.Pod, needs podinfo.HostRequests, afterJobs bool) nodeRoom {
	resource, gpusPerPod := podinfo.GPUsOf(p).Only()
	gpus := inv.freeGPUs(n, resource)
	room := nodeRoom{name: n.Name}
	room.size = podinfo.HostRequests{CPUMilli: n.Status.Allocatable.Cpu().MilliValue(), MemoryBytes: n.Status.Allocatable.Memory().Value()}
	var ofGPUPods, lasting podinfo.HostRequests
	for _, bound := range inv.boundPods[n.Name] { // map order is irrelevant: sums
		switch isLasting := podinfo.RunsIndefinitely(bound.pod); {
		case bound.gpus == nil:
			room.others = room.others.Plus(bound.HostRequests)
			if isLasting {
				lasting = lasting.Plus(bound.HostRequests)
			}
		case afterJobs && !isLasting:
			gpus += bound.gpus[resource]
		default:
			ofGPUPods = ofGPUPods.Plus(bound.HostRequests)
		}
	}
	fitting := func(used podinfo.HostRequests) int {
		count := int64(gpus / max(gpusPerPod, 1))
		if needs.CPUMilli > 0 {
			count = min(count, (room.size.CPUMilli-used.CPUMilli)/needs.CPUMilli)
		}
		if needs.MemoryBytes > 0 {
			count = min(count, (room.size.MemoryBytes-used.MemoryBytes)/needs.MemoryBytes)
		}
		return int(max(count, 0))
	}
	used := ofGPUPods.Plus(room.others)
	room.now, room.later, room.alone = fitting(used), fitting(ofGPUPods.Plus(lasting)), fitting(ofGPUPods)
	room.free = podinfo.HostRequests{CPUMilli: room.size.CPUMilli - used.CPUMilli, MemoryBytes: room.size.MemoryBytes - used.MemoryBytes}
	return room
}

// shortageIn prefers the nodes that lack least. A reservation only adds to their lead, so it stays where it is.
func shortageIn(rooms []nodeRoom, pods int, needs podinfo.HostRequests) (s HostShortage) {
	covered := func(r nodeRoom) float64 {
		return min(float64(r.free.CPUMilli+1)/float64(needs.CPUMilli+1), float64(r.free.MemoryBytes+1)/float64(needs.MemoryBytes+1))
	}
	slices.SortFunc(rooms, func(a, b nodeRoom) int {
		return cmp.Or(cmp.Compare(min(b.later, 1), min(a.later, 1)), cmp.Compare(covered(b), covered(a)), cmp.Compare(a.name, b.name))
	})
	for _, r := range rooms {
		s.Nodes = append(s.Nodes, slices.Repeat([]string{r.name}, r.now)...)
	}
	for _, r := range rooms {
		s.Nodes = append(s.Nodes, slices.Repeat([]string{r.name}, min(r.later-r.now, pods-len(s.Nodes)))...)
	}
	r := rooms[slices.IndexFunc(rooms, func(r nodeRoom) bool { return r.alone > r.now })]
	cpus := func(x podinfo.HostRequests) float64 { return float64(x.CPUMilli) / 1000 }
	memory := func(x podinfo.HostRequests) string { return work.FormatMiB(x.MemoryBytes / podinfo.MiB) }
	const format = "each of its pods needs %s, and pods without GPUs request %s of the %s of node %s"
	if r.free.CPUMilli < int64(r.now+1)*needs.CPUMilli {
		s.Text = fmt.Sprintf(format, fmt.Sprintf("%g CPUs", cpus(needs)), fmt.Sprintf("%g", cpus(r.others)), fmt.Sprintf("%g CPUs", cpus(r.size)), r.name)
	} else {
		s.Text = fmt.Sprintf(format, memory(needs)+" of memory", memory(r.others), memory(r.size), r.name)
	}
	if len(s.Nodes) < pods {
		s.Nodes, s.Text = nil, s.Text+"; too many of those never end"
	}
	slices.Sort(s.Nodes)
	return s
}

// FreeBeside returns the CPUs and memory that a node has left once some pods are bound to it.
func (inv *Inventory) FreeBeside(name string, pods []*corev1.Pod) podinfo.HostRequests {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[name]
	if n == nil {
		return podinfo.HostRequests{}
	}
	var used podinfo.HostRequests
	for _, bound := range inv.boundPods[name] { // map order is irrelevant: a sum
		used = used.Plus(bound.HostRequests)
	}
	for _, p := range pods {
		used = used.Plus(podinfo.HostRequestsOf(p))
	}
	size := n.Status.Allocatable
	return podinfo.HostRequests{CPUMilli: max(size.Cpu().MilliValue()-used.CPUMilli, 0), MemoryBytes: max(size.Memory().Value()-used.MemoryBytes, 0)}
}
