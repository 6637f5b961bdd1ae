package placement

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// The index knows only healthy GPUs, grouped by model. A model worker on a single server may also need unlike GPUs, or
// ones that other programs use. Those are found by scanning the hosts.

// FindBesideOthers places one member with whole GPUs. It also considers the cordoned GPUs for which foreignMiB, the
// memory of other programs, is above 0, and takes the emptiest of those.
func (c *Cluster) FindBesideOthers(q Query, foreignMiB func(gpu int) int64) []work.Part {
	r := q.Request
	available := func(g *GPU) bool {
		used := foreignMiB(g.Number)
		return g.IsFree() && (g.Health == gpu.HealthOK || used > 0 && c.models[g.model].Model.MemoryMiB-used >= r.BesideMiB)
	}
	for _, h := range c.Hosts {
		if !h.schedulable() || !h.available().covers(resources{r.CPUMilli, r.MemMiB}) {
			continue
		}
		gpus := c.matchingGPUs(h, q, available)
		if gpus == nil {
			continue
		}
		best := slices.SortedStableFunc(slices.Values(gpus), func(a, b int) int {
			return cmp.Or(cmp.Compare(foreignMiB(a), foreignMiB(b)), cmp.Compare(c.Geometry(a).Model.MemoryMiB, c.Geometry(b).Model.MemoryMiB))
		})
		part := work.Part{Host: h.Number, CPUMilli: r.CPUMilli, MemMiB: r.MemMiB}
		for _, n := range gpus {
			if slices.Contains(best[:r.GPUs], n) {
				part.Slices = append(part.Slices, work.Slice{GPU: n, Mode: gpu.ModeWhole, Milli: 1000})
			}
		}
		return []work.Part{part}
	}
	return nil
}

// matchingGPUs returns the eligible GPUs of a host from which a query may have any, or nil if they are too few.
func (c *Cluster) matchingGPUs(h *Host, q Query, eligible func(*GPU) bool) []int {
	if h.Pool != q.Pool || !c.AllowsHost(&q.Request, h) {
		return nil
	}
	for _, group := range h.groups {
		gpus := slices.Clone(group.gpus)
		if len(q.Request.Indexes) > 0 {
			gpus = nil
		}
		for _, i := range q.Request.Indexes {
			if i >= 0 && i < len(h.GPUs) && !slices.Contains(gpus, h.GPUs[i]) {
				gpus = append(gpus, h.GPUs[i])
			}
		}
		gpus = slices.DeleteFunc(gpus, func(n int) bool { return !eligible(c.GPUs[n]) || !q.allows(c.GPUs[n].model, c.Geometry(n)) })
		if len(gpus) >= max(q.Request.GPUs, 1) {
			return gpus
		}
	}
	return nil
}

// feasibleByIndex is Feasible for a request with Indexes.
func (c *Cluster) feasibleByIndex(pool string, r work.Request, onlyUsable bool) bool {
	return slices.ContainsFunc(c.Hosts, func(h *Host) bool {
		return c.matchingGPUs(h, Query{Pool: pool, Request: r}, func(g *GPU) bool {
			return !onlyUsable || h.schedulable() && !g.Health.OutOfService()
		}) != nil
	})
}

// IndexOf returns a GPU's position in its host.
func (c *Cluster) IndexOf(n int) int { return slices.Index(c.Hosts[c.GPUs[n].Host].GPUs, n) }
