package engine

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
)

// A guaranteed quota overrides the models' default floor (keptFrom). This file says when that can happen.

// unguaranteedFloor returns the size of the default floors, and how many whole GPUs no tenant is guaranteed. The floor of
// idle models counts as one GPU, which their next request needs.
func (e *Engine) unguaranteedFloor() (floor, left int) {
	if !e.quota.AnyGuarantee() || e.pools.floorIsGuaranteed() {
		return 0, 0
	}
	for _, p := range e.pools.all {
		capacity, _, _ := e.env.cluster.Capacity(p.Name)
		left += capacity
		if capacity > 0 && e.pools.hasFloor(p) {
			floor += max(e.pools.floorSize(p, 0), 1)
		}
	}
	for _, t := range e.quota.Tenants() {
		left -= e.quota.Claimable(t.Name)
	}
	return floor, max(left, 0) / 1000
}

func (e *Engine) floorShortfall() int {
	floor, left := e.unguaranteedFloor()
	return max(floor-left, 0)
}

// DescribeFloorAtRisk tells an admin that the tenants' guaranteed quotas leave too little for the models, or returns "".
func (e *Engine) DescribeFloorAtRisk() string {
	floor, left := e.unguaranteedFloor()
	if floor <= left {
		return ""
	}
	r := remedy.Remedy{Kind: remedy.GuaranteeModels, GPUs: floor, InFile: e.quota.Tenant(work.ModelsTenant).Source == work.FromConfig}
	reader := remedy.Reader{Role: work.RoleAdmin, Kubernetes: slices.ContainsFunc(e.pools.all, (*pool).RunsPods)}
	return fmt.Sprintf("the tenants' guaranteed quotas leave %d GPU(s) for the models' floor of %d, so their tasks can preempt the models: "+
		"%s, and lower the other guarantees by %d in all", left, floor, r.For(reader), floor-left)
}
