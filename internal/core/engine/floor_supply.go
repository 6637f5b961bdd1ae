package engine

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// ModelSupply counts the GPUs of a pool from the side of its models. It decides nothing. The model gateway compares it
// with the models' present need, which the floor follows only slowly, and never up to the pool's last GPU.
type ModelSupply struct {
	Total int // in service, and of use to the models
	Left  int // of those, not held by other tasks, except for borrowers of the floor
	Floor int // kept from other tasks
	Limit int // the most that the models' quota lets them have, up to Total

	Regular int  // see work.Floor.GPUs
	InUse   bool // see work.Floor.InUse

	FloorIsDefault  bool // no admin has chosen its size
	OthersGuarantee bool // another tenant has a guaranteed quota
}

// ModelSupply returns the zero value for a pool without models. Otherwise it walks all GPUs.
func (e *Engine) ModelSupply(pool string) ModelSupply {
	p := e.pools.byName[pool]
	if p == nil || p.Floor == nil {
		return ModelSupply{}
	}
	s := ModelSupply{
		Floor:           e.pools.floorSize(p, 0),
		Regular:         p.Floor.GPUs,
		InUse:           p.Floor.InUse,
		FloorIsDefault:  e.pools.hasFloor(p) && !e.pools.floorIsGuaranteed(),
		OthersGuarantee: e.quota.AnyGuaranteeBut(work.ModelsTenant),
	}
	for _, g := range e.placer.suitableGPUs(p, p.Floor.Request) {
		if !e.env.inService(g) {
			continue
		}
		s.Total++
		leases := e.env.leasesOnGPU(g.Number)
		hasWorker := slices.ContainsFunc(leases, func(l *Lease) bool { return l.task.IsModelWorker() })
		if hasWorker || !slices.ContainsFunc(leases, func(l *Lease) bool { return l.task.Loan != floorLoan }) {
			s.Left++
		}
	}
	s.Limit = s.Total
	if limit := e.quota.LimitMilli(work.ModelsTenant); limit > 0 {
		s.Limit = min(s.Limit, (limit+999)/1000)
	}
	return s
}

// ModelSupplyBeside is the ModelSupply once a new task has started, with as much of its array as may run at once. It
// returns the zero value for a task that takes no GPU which the models could use, or that DescribeEffectOnModels
// warns already.
func (e *Engine) ModelSupplyBeside(t *Task) ModelSupply {
	p := t.pool
	if p.Floor == nil || t.IsModelWorker() || t.request().NeedsNoGPU() || t.Loan == floorLoan || e.DescribeEffectOnModels(t) != "" {
		return ModelSupply{}
	}
	ofModels := e.env.cluster.CandidateModels(p.Name, p.Floor.Request)
	if !slices.ContainsFunc(e.env.cluster.CandidateModels(p.Name, t.request()), func(m int) bool { return slices.Contains(ofModels, m) }) {
		return ModelSupply{}
	}
	starting := 0
	if a := e.env.arrays[t.Array]; a != nil {
		starting = max(min(len(a.tasks), cmp.Or(a.limit, a.size))-a.running, 0)
	} else if t.IsQueued() {
		starting = 1
	}
	s := e.ModelSupply(p.Name)
	s.Left = max(s.Left-(starting*e.env.minMilli(t)+999)/1000, 0)
	return s
}
