package control

import (
	"math"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// OutlookWithPool is the scheduler's Outlook, in which a model that would take a spare GPU of its pool displaces nothing.
// It asks the pool, so it is too slow for each request.
func (c *Controller) OutlookWithPool(now work.Time, name string) schedule.Outlook {
	o := c.Outlook(now, name)
	if m := c.models[name]; o.TakesFreeGPU && m != nil && c.Sharing != nil && c.Sharing.HasSpareGPUs(m.Class.Pool, m.Class.Request) {
		o.VictimsIdleFor = math.MaxInt64
	}
	return o
}
