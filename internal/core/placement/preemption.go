package placement

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// Bay is the GPUs of one model in a host, for who looks at what others hold there.
type Bay struct {
	Host  *Host
	Model *gpu.Geometry
	GPUs  []int
}

// Bays visits what a host has that can serve a query.
func (c *Cluster) Bays(host int, q Query, visit func(Bay) bool) bool {
	h := c.Hosts[host]
	if !c.MayBeOn(&q.Request, h) {
		return true
	}
	for i := range h.bays {
		if b := &h.bays[i]; !q.Blocked[b.model] && serves(c.models[b.model].Model, q.Request) && !visit(Bay{h, c.models[b.model], b.gpus}) {
			return false
		}
	}
	return true
}

// Taken visits where one member might fit if others gave way, until it is told that it was enough:
// for whole GPUs first where the fewest are short. It costs a look at every host of the pool.
func (c *Cluster) Taken(q Query, visit func(Bay) bool) {
	p, n := c.pools[q.Pool], q.Request.GPUs
	if p == nil {
		return
	}
	type place struct {
		host        *Host
		bay         *bay
		short, most int
	}
	for _, m := range p.bySize {
		if q.Blocked[m] || !serves(c.models[m].Model, q.Request) {
			continue
		}
		var all []place
		for _, h := range c.Hosts {
			if h.in != p || !h.Up || h.Cordoned || !c.MayBeOn(&q.Request, h) {
				continue
			}
			for i := range h.bays {
				b := &h.bays[i]
				switch free := b.count(); {
				case b.model != m || b.usable < n || n == 0 && b.usable == free:
				case free > n: // only CPU or memory is short
					all = append(all, place{h, b, free, b.usable})
				default:
					all = append(all, place{h, b, n - free, b.usable})
				}
			}
		}
		if n > 0 {
			slices.SortStableFunc(all, func(a, b place) int { return cmp.Or(a.short-b.short, a.most-b.most) })
		}
		for _, x := range all {
			if !visit(Bay{x.host, c.models[m], x.bay.gpus}) {
				return
			}
		}
	}
}
