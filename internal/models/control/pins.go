package control

import (
	"cmp"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// reportGPUs tells the scheduler on which GPUs it can pack a pool's pins.
func (c *Controller) reportGPUs(pool string, l poolLoad) {
	if !slices.ContainsFunc(l.models, func(d schedule.Demand) bool { return d.Pinned }) {
		return
	}
	f := c.floors[pool]
	if hosts := c.Sharing.ModelGPUs(pool); !slices.Equal(hosts, f.hosts) {
		f.hosts = hosts
		c.apply(event.PoolGPUs{Pool: pool, Hosts: hosts})
	}
}

// fewestGPUs is the GPUs on which these models have room beside their pins. It leaves out those that have none in the
// whole pool.
func (f *floor) fewestGPUs(models []schedule.Demand) int {
	var shares []layout.Share
	for _, d := range models {
		share := layout.Share{Width: max(d.Class.Milli/1000, 1), Least: d.Least * min(float64(d.Class.Milli)/1000, 1)}
		if d.Pinned {
			share.Pinned = max(len(d.Workers), d.MinReplicas, 1)
		}
		shares = append(shares, share)
	}
	total := 0
	for _, h := range f.hosts {
		total += h.ForModels + h.WithJobs
	}
	for _, x := range f.packings {
		if x.total == total && slices.Equal(x.shares, shares) {
			return x.fewest
		}
	}
	copy(f.packings[1:], f.packings[:])
	f.packings[0] = packing{shares, total, layout.FewestGPUs(shares, cmp.Or(total, math.MaxInt16))}
	return f.packings[0].fewest
}

func unpins(pinned []schedule.Demand) (all []string) {
	for _, d := range pinned {
		if d.Unpin != "" {
			all = append(all, d.Unpin)
		}
	}
	return all
}

// packing is a result of fewestGPUs. The floor is updated every second, which is too often to repeat its searches.
type packing struct {
	shares        []layout.Share
	total, fewest int
}

// ShutOut says why a model has no room on any GPU that it can get.
type ShutOut struct {
	Pinned []string // the models in its way; nil if it is not shut out
	ByJobs bool     // it would fit if no job held a GPU
	Final  bool     // its requests need not wait for the pool's answer
}

// WhyShutOut says whether pinned models leave a model no room. They never do for good where nodes can be added.
func (c *Controller) WhyShutOut(name string) ShutOut {
	m := c.models[name]
	if m == nil || c.Autoscaled {
		return ShutOut{}
	}
	pinned := c.ShutOutBy(name)
	if pinned == nil || c.MayGetWorker(m.Class.Name) {
		return ShutOut{}
	}
	byJobs := c.FitsWithoutJobs(name)
	return ShutOut{Pinned: pinned, ByJobs: byJobs, Final: !byJobs || c.WasAsked(m.Class.Name)}
}

// WasAsked reports whether the pool has been asked for another worker of a class, and has not granted it.
func (c *Controller) WasAsked(class string) bool {
	shortage := c.Shortage(class)
	return shortage.Refused || len(shortage.Pending) > 0
}

// MayGetWorker reports whether the pool has GPUs for another worker of a class, or soon will.
func (c *Controller) MayGetWorker(class string) bool {
	switch cl := c.class(class); {
	case cl.Refused: // The models' quota is used up.
		return false
	case c.Sharing == nil:
		return true
	case len(cl.Pending) > 0:
		return c.Sharing.TasksWillMakeRoom(cl.Pending[0].ID)
	default:
		return c.Sharing.HasSpareGPUs(cl.Pool, cl.Request)
	}
}
