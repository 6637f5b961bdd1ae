package kubernetes

import (
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/component-helpers/resource"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// load is CPU and memory that pods have asked for. Every node has pods that are not the pool's,
// and the scheduler counts those too.
type load struct{ cpuMilli, bytes int64 }

const mib = 1 << 20

// loadOf counts as the scheduler does: with init containers, sidecars and overhead.
func loadOf(p *corev1.Pod) load {
	r := resource.PodRequests(p, resource.PodResourcesOptions{})
	return load{r.Cpu().MilliValue(), r.Memory().Value()}
}

// largest is what each member of a gang needs, as any pod may get any of its places.
func largest(pods []*corev1.Pod) (cpuMilli, memMiB int64) {
	for _, p := range pods {
		l := loadOf(p)
		cpuMilli, memMiB = max(cpuMilli, l.cpuMilli), max(memMiB, (l.bytes+mib-1)/mib)
	}
	return cpuMilli, memMiB
}

// outline is what is kept of a pod without GPUs: where it is, and the sum of what it takes there.
func outline(p *corev1.Pod) *corev1.Pod {
	out := &corev1.Pod{}
	out.Namespace, out.Name, out.UID, out.ResourceVersion = p.Namespace, p.Name, p.UID, p.ResourceVersion
	out.Spec.NodeName, out.Spec.Priority, out.Status.Phase = p.Spec.NodeName, p.Spec.Priority, p.Status.Phase
	out.Spec.Overhead = resource.PodRequests(p, resource.PodResourcesOptions{})
	return out
}

// resident is a pod on a node.
type resident struct {
	load
	id runner.ID // zero: it is not the pool's
}

// seeLoad notes what a pod takes of its node. The caller holds the lock.
func (c *Cluster) seeLoad(p *corev1.Pod, gone bool) {
	node := p.Spec.NodeName
	if node == "" {
		return
	}
	id, ours := c.programOf(p)
	ended := gone || p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
	// A placeholder for an autoscaler gives way to any pod.
	yields := !ours && p.Spec.Priority != nil && *p.Spec.Priority < 0 || p.Labels[labelRoom] != "" && p.Namespace == c.o.Namespace
	l := loadOf(p)
	if ended || yields || l == (load{}) {
		if delete(c.residents[node], p.UID); len(c.residents[node]) == 0 {
			delete(c.residents, node)
		}
		return
	}
	if c.residents[node] == nil {
		c.residents[node] = map[types.UID]resident{}
	}
	c.residents[node][p.UID] = resident{l, id}
}

// spare is what is free on a node, and what the pool has there: that and what it gave to tasks.
// The caller holds the lock.
func (c *Cluster) spare(n *node) (free, pools load) {
	free = load{n.Status.Allocatable.Cpu().MilliValue(), n.Status.Allocatable.Memory().Value()}
	var given load
	for _, r := range c.residents[n.Name] { // order: sums
		free = load{free.cpuMilli - r.cpuMilli, free.bytes - r.bytes}
		m := c.members[r.id]
		if m == nil {
			continue
		}
		if s := &m.spec; s.Adopted != "" { // its pod may have grown since
			r.load = load{min(r.cpuMilli, s.CPUMilli), min(r.bytes, s.MemoryMiB*mib)}
		}
		given = load{given.cpuMilli + r.cpuMilli, given.bytes + r.bytes}
	}
	return load{max(0, free.cpuMilli), max(0, free.bytes)},
		load{max(0, free.cpuMilli+given.cpuMilli), max(0, free.bytes+given.bytes)}
}
