package config

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// WorkPools converts the pools for the engine, and applies the defaults from the other sections. The result
// is empty only if every pool was refused.
func (c Config) WorkPools() (out []work.Pool) {
	pools := c.Pools
	if len(pools) == 0 && len(c.Refused.In("pools")) == 0 {
		pools = []Pool{{Name: DefaultPool, Mode: string(work.Dynamic)}}
	}
	for _, p := range pools {
		out = append(out, c.workPool(p))
	}
	return out
}

func (c Config) workPool(p Pool) work.Pool {
	q := c.Queue
	weight := *cmp.Or(p.PriorityWeight, &q.PriorityWeight)
	out := work.Pool{
		Name:                   p.Name,
		Hosts:                  p.Hosts,
		DefaultKind:            p.DefaultKind,
		Mode:                   work.PoolMode(p.Mode),
		TTL:                    time.Duration(q.TTL),
		PriorityWeight:         &weight,
		MaxQueueLength:         *cmp.Or(p.Capacity, &q.Capacity),
		BackPressureFraction:   float64(*cmp.Or(p.BackPressure, &q.BackPressure)),
		BacklogThreshold:       *cmp.Or(p.BacklogThreshold, &q.BacklogThreshold),
		BorrowFrom:             p.BorrowFrom,
		CrossTenantTimeSlicing: p.Trust,
		LatencyReserveGPUs:     p.ReserveGPUs,
		RequeueByDefault:       p.RequeueByDefault,
		LendGPUs:               p.LendGPUs,
		MinRuntime:             time.Duration(q.MinRuntime),
		ReserveAfter:           time.Duration(q.ReserveAfter),
		PreemptPerHour:         q.PreemptionsPerHour,
		PreemptLower:           *cmp.Or(p.PreemptLower, &q.PreemptLower),
		HostShare:              float64(c.Allocation.HostShare),
	}
	out.HighPriority = work.HighPriorityRule{
		Restricted: q.HighPriority.Restricted || len(q.HighPriority.Tenants) > 0,
		Tenants:    q.HighPriority.Tenants,
	}
	out.Booking = work.BookingRules{
		MaxDuration:   time.Duration(c.Booking.MaxDuration),
		MaxAdvance:    time.Duration(c.Booking.MaxAdvance),
		MaxPerTenant:  c.Booking.MaxPerTenant,
		UnusedTimeout: time.Duration(c.Booking.UnusedTimeout),
	}
	out.TimeLimits = p.workTimeLimits()
	// On Kubernetes, the pool uses the cluster's own GPU partitions. Its queue limits are off (0), because a pod would
	// still exist after its task was rejected.
	if c.Kubernetes.Serve {
		out.OnKubernetes = true
		out.MaxQueueLength = 0
		out.BacklogThreshold = 0
	}
	// A pool without a TTL inherits queue.ttl. "none" is parsed as -1, and becomes the engine's 0 for no limit.
	if p.TTL != 0 {
		out.TTL = time.Duration(max(p.TTL, 0))
	}
	out.Elastic = c.Elastic.workElastic()
	out.Elastic.MinSliceMilli = milliGPUs(c.Allocation.SmallestSlice)
	out.Elastic.MaxSliceMilli = milliGPUs(c.Allocation.LargestSlice)
	if q.ScaleOut.Enabled() {
		out.ScaleOutEvery = time.Duration(q.ScaleOut.Cooldown)
	}
	return out
}

func (p Pool) workTimeLimits() (limits []work.TimeLimit) {
	for _, x := range p.TimeLimits {
		limits = append(limits, work.TimeLimit{
			Tenants:    x.Tenants,
			Class:      work.Class(x.Class),
			MaxRun:     time.Duration(x.MaxRun),
			MaxIdle:    time.Duration(x.MaxIdle),
			Kind:       x.Kind,
			DefaultRun: time.Duration(x.DefaultRun),
		})
	}
	return limits
}

// milliGPUs converts a validated fraction to milli-GPUs.
func milliGPUs(fraction string) int {
	r, err := work.ParseGPUs(fraction)
	if err != nil {
		return 0
	}
	return r.Milli + 1000*r.GPUs
}
