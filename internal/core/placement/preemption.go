package placement

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// DeviceGroup is the GPUs of one model in one host, as the search for preemption victims sees them. For a
// request with Indexes it is the GPUs that those list, and has no Model.
type DeviceGroup struct {
	Host  *Host
	Model *gpu.Geometry
	GPUs  []int
}

// EachDeviceGroup visits the device groups of a host that could serve a query, until visit returns false.
func (c *Cluster) EachDeviceGroup(host int, q Query, visit func(DeviceGroup) bool) {
	h := c.Hosts[host]
	if !c.AllowsHost(&q.Request, h) {
		return
	}
	if len(q.Request.Indexes) > 0 {
		if gpus := c.matchingGPUs(h, q, c.usable); gpus != nil {
			visit(DeviceGroup{Host: h, GPUs: gpus})
		}
		return
	}
	for i := range h.groups {
		if dg := &h.groups[i]; q.allows(dg.model, c.models[dg.model]) && !visit(DeviceGroup{h, c.models[dg.model], dg.gpus}) {
			return
		}
	}
}

// EachPreemptionTarget visits the device groups where one gang member might fit after preemption, until visit returns
// false. For whole-GPU requests, the groups that need the fewest GPUs freed come first. It scans every host.
func (c *Cluster) EachPreemptionTarget(q Query, visit func(DeviceGroup) bool) {
	if len(q.Request.Indexes) > 0 {
		for host := range c.Hosts {
			c.EachDeviceGroup(host, q, visit)
		}
		return
	}
	p := c.lookupPool(q.Pool)
	wholeGPUs := q.Request.GPUs // 0 for a fractional request
	type target struct {
		host  *Host
		group *deviceGroup
		rank  int // lower is visited first: the GPUs to be freed, or the free GPUs if there are more than enough
	}
	for _, m := range p.modelsByMemory {
		if !q.allows(m, c.models[m]) {
			continue
		}
		var targets []target
		for _, h := range c.Hosts {
			if h.pool != p || !h.schedulable() || !c.AllowsHost(&q.Request, h) {
				continue
			}
			for i := range h.groups {
				dg := &h.groups[i]
				switch free := dg.freeCount(); {
				case dg.model != m || dg.usable < wholeGPUs: // The member could not fit even if all of these GPUs were free.
				case wholeGPUs == 0 && dg.usable == free: // No GPU has a task to preempt for the fraction.
				case free > wholeGPUs: // Only CPU or memory is missing.
					targets = append(targets, target{h, dg, free})
				default:
					targets = append(targets, target{h, dg, wholeGPUs - free})
				}
			}
		}
		if wholeGPUs > 0 {
			slices.SortStableFunc(targets, func(a, b target) int { return cmp.Or(a.rank-b.rank, a.group.usable-b.group.usable) })
		}
		for _, s := range targets {
			if !visit(DeviceGroup{s.host, c.models[m], s.group.gpus}) {
				return
			}
		}
	}
}
