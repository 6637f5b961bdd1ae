package query

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

const idleLimitAdvice = "to end such claims, set max_idle in the pool's time_limits, and restart the server, which stops no task"

// addTimeLimits adds the limits that apply to the caller. Those who see all tenants get every rule, and are told if a
// missing idle limit keeps jobs waiting.
func (st *State) addTimeLimits(out *apitype.Pool, p engine.PoolView, scope Scope) {
	plain := st.JobLimits(p.Name, scope.Tenant)
	out.MaxRun, out.DefaultRun = formatDuration(plain.MaxRun), formatDuration(plain.DefaultRun)
	for _, kind := range st.kindsIfSeveral(p.Name) {
		limit := st.JobLimits(p.Name, scope.Tenant, kind)
		out.Kinds = append(out.Kinds, apitype.PoolKind{
			Kind:       kind,
			Default:    work.IsKind(p.DefaultKind, kind),
			MaxRun:     formatDuration(limit.MaxRun),
			DefaultRun: formatDuration(limit.DefaultRun),
		})
	}
	own, _ := st.Tenant(scope.Tenant)
	for _, rule := range p.TimeLimits {
		isForOthers := func(name string) bool { return !scope.Includes(name) && !slices.Contains(own.Groups, name) }
		tenants := slices.DeleteFunc(slices.Clone(rule.Tenants), isForOthers)
		if len(rule.Tenants) == 0 || len(tenants) > 0 {
			out.TimeLimits = append(out.TimeLimits, apitype.TimeLimit{
				Tenants:    tenants,
				Class:      string(rule.Class),
				MaxRun:     formatDuration(rule.MaxRun),
				MaxIdle:    formatDuration(rule.MaxIdle),
				Kind:       rule.Kind,
				DefaultRun: formatDuration(rule.DefaultRun),
			})
		}
	}
	if ids := st.IdleWithoutLimit(p.Name); scope.All && len(ids) > 0 {
		out.Advice = fmt.Sprintf("%d parked task(s), such as task %d, keep jobs waiting until they wake or end; %s", len(ids), ids[0], idleLimitAdvice)
	} else if scope.All {
		out.Advice = st.adviseOnShells(p.Name)
	}
}

func (st *State) kindsIfSeveral(pool string) []string {
	if kinds := st.Cluster().Kinds(pool); len(kinds) > 1 {
		return kinds
	}
	return nil
}

// adviseOnShells says what to do about the forgotten shells of a pool in which tasks wait, or returns "".
func (st *State) adviseOnShells(pool string) string {
	ids := st.ForgottenShells(pool)
	if len(ids) == 0 {
		return ""
	}
	return fmt.Sprintf("%d detached shell(s), such as task %d, hold idle GPUs while jobs wait, and cannot be parked; "+
		"cancel them, or set max_idle in the pool's time_limits and restart the server, which stops no task", len(ids), ids[0])
}
