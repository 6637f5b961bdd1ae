package query

import (
	"cmp"
	"maps"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Tenants lists the tenants in scope whose names sort after a cursor, with their usage. It scans all tasks.
func (r Reader) Tenants(scope Scope, after string) (out []apitype.Tenant) {
	st := r.lock()
	defer st.Unlock()
	tokens := st.TokenCounts()
	index := map[string]int{}
	for _, t := range st.Tenants() {
		if !scope.Includes(t.Name) || t.Name <= after {
			continue
		}
		index[t.Name] = len(out)
		x := st.quotaOf(t)
		x.Tokens = tokens[t.Name]
		x.TeamProblem = st.WhyOutsideTeam(t.Name)
		if t.Name == work.ModelsTenant {
			for _, p := range st.Pools() {
				_, gpus := st.Floor(p.Name)
				x.FloorGPUs += len(gpus)
			}
			x.FloorProblem = st.DescribeFloorAtRisk()
		}
		out = append(out, x)
	}
	st.countTasks(out, func(tenant string) (int, bool) { i, ok := index[tenant]; return i, ok })
	return out
}

// Teams is Tenants for the teams. A tenant's scope has its own team.
func (r Reader) Teams(scope Scope, after string) (out []apitype.Tenant) {
	st := r.lock()
	defer st.Unlock()
	index := map[string]int{}
	for _, t := range st.Teams() {
		if name := work.TeamName(t.Name); t.Name > after && (scope.All || name == st.TeamOf(scope.Tenant)) {
			index[name] = len(out)
			out = append(out, st.quotaOf(t))
		}
	}
	if len(out) > 0 {
		st.countTasks(out, func(tenant string) (int, bool) { i, ok := index[st.TeamOf(tenant)]; return i, ok })
	}
	return out
}

// WhyCannotBeListed is engine.Engine.WhyCannotBeListed.
func (r Reader) WhyCannotBeListed(tenant, team string) string {
	st := r.lock()
	defer st.Unlock()
	return st.WhyCannotBeListed(tenant, team)
}

// quotaOf describes a tenant or a team, without counting its tasks.
func (st *State) quotaOf(stored work.Tenant) apitype.Tenant {
	t := stored.InForce()
	x := apitype.Tenant{
		Name:       t.Name,
		Team:       t.Team,
		LimitGPUs:  t.LimitGPUs,
		Guarantee:  t.GuaranteeGPUs,
		MaxWaiting: t.MaxWaiting,
		MaxRunning: t.MaxRunning,
		Weight:     cmp.Or(t.Weight, 1),
		HeldGPUs:   float64(st.Usage(t.Name).Milli) / 1000,
		Configured: t.Source.IsInFile(),
	}
	x.Limits, x.Held = st.resourcesOf(t)
	if gpus, reduced := st.GuaranteeInForce(t.Name); reduced && t.Team == "" {
		x.ReducedGuarantee = &gpus
	}
	if end := stored.NextOverrideEnd(); end != 0 {
		x.Until, x.Then = new(end.Std()), st.specOf(stored.After(end))
	}
	return x
}

// specOf returns the settings in force, and when they next change.
func (st *State) specOf(stored work.Tenant) *apitype.TenantSpec {
	t := stored.InForce()
	spec := &apitype.TenantSpec{
		LimitGPUs:  t.LimitGPUs,
		Guarantee:  t.GuaranteeGPUs,
		MaxWaiting: t.MaxWaiting,
		MaxRunning: t.MaxRunning,
		Weight:     cmp.Or(t.Weight, 1),
	}
	spec.Limits, _ = st.resourcesOf(t)
	if !work.IsTeam(t.Name) {
		spec.Team = &t.Team
	}
	if end := stored.NextOverrideEnd(); end != 0 {
		spec.Until = new(end.Std())
	}
	return spec
}

// countTasks counts each queued and running task in the row that rowOf has for its tenant.
func (st *State) countTasks(rows []apitype.Tenant, rowOf func(tenant string) (int, bool)) {
	for t := range st.TasksAfter(0) {
		i, ok := rowOf(t.Tenant())
		switch {
		case !ok, t.IsQueued() && st.AboveFloor(t): // Its tenant is not listed, or it only wishes for spare GPUs.
		case t.IsQueued():
			rows[i].Waiting++
		case t.Lease() != nil:
			rows[i].Running++
		}
	}
}

// resourcesOf returns a tenant's limits and usage of GPU models, CPU and memory, or nil if it has no such limits.
func (st *State) resourcesOf(t work.Tenant) (limits, held *apitype.Resources) {
	if len(t.LimitModels) == 0 && t.LimitCPUMilli == 0 && t.LimitMemMiB == 0 {
		return nil, nil
	}
	use := st.Usage(t.Name)
	held = &apitype.Resources{Models: map[string]float64{}, CPUs: fromMilli(use.CPUMilli), MemoryMiB: use.MemMiB}
	for name := range t.LimitModels {
		held.Models[name] = float64(st.HeldOfModel(t.Name, name)) / 1000
	}
	return &apitype.Resources{Models: maps.Clone(t.LimitModels), CPUs: fromMilli(t.LimitCPUMilli), MemoryMiB: t.LimitMemMiB}, held
}
