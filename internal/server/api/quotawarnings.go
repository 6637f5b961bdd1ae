package api

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site/people"
)

// QuotaWarnings says what quotas that are about to be set will not do. It also describes likely typing errors: GPU
// models that no host has, and new tenants that are named after no user or group. None is an error, since the hardware
// or the user may come later.
func QuotaWarnings(l *loop.Loop, tenants []work.Tenant) (out []string) {
	models := l.GPUModels()
	known := slices.Sorted(maps.Keys(l.Auth().Tenants))
	onKubernetes := l.OnKubernetes()
	for _, t := range tenants {
		for _, name := range slices.Sorted(maps.Keys(t.LimitModels)) {
			if name != work.AnyModel && !slices.ContainsFunc(models, func(key string) bool { return work.IsKind(name, key) }) {
				out = append(out, fmt.Sprintf("%s has a limit on GPU model %q, which no host has; known models: %s",
					work.DescribeHolder(t.Name), name, abbreviate(models)))
			}
		}
		if t.Name == work.ModelsTenant && len(t.Namespaces) > 0 {
			out = append(out, fmt.Sprintf("the built-in tenant %s has no namespaces, so the pods of %s belong to %s: list them under another tenant",
				t.Name, abbreviate(t.Namespaces), work.NamesakeTenant))
		}
		isNew := t.Name != work.TenantDefaultsName && work.TenantNamed(t.Name) != work.NamesakeTenant && !slices.Contains(known, t.Name)
		if isNew && !work.IsGroup(t.Name) && !work.IsTeam(t.Name) && !onKubernetes && !people.Exists(t.Name) {
			out = append(out, fmt.Sprintf("this machine has no user or group named %s, so that tenant's members need single sign-on or a token: "+
				"gpupool tokens create --tenant %[1]s; known tenants: %s", t.Name, abbreviate(known)))
		}
	}
	return slices.Concat(out, beyondLimits(l, tenants), guaranteesBeyondGPUs(l, tenants))
}

// beyondLimits names the tenants that already hold more than their new limits allow.
func beyondLimits(l *loop.Loop, tenants []work.Tenant) (out []string) {
	byName := map[string]work.Tenant{}
	for _, t := range tenants {
		byName[t.Name] = t
	}
	for _, now := range slices.Concat(l.Teams(query.Scope{All: true}, ""), l.Tenants(query.Scope{All: true}, "")) {
		t := byName[now.Name]
		if now.HeldGPUs > gpuLimit(t) || t.MaxRunning > 0 && now.Running > t.MaxRunning {
			out = append(out, fmt.Sprintf("%s holds %g GPUs in %d tasks, which is above its limit: they keep running, and new tasks wait",
				work.DescribeHolder(now.Name), now.HeldGPUs, now.Running))
		}
	}
	return out
}

// teamBeyondLimit is beyondLimits for the team of a tenant, which may just have joined it.
func teamBeyondLimit(l *loop.Loop, tenant string) []string {
	team, exists := l.Auth().Teams[work.TeamPrefix+l.Auth().Tenants[tenant].InForce().Team]
	if !exists {
		return nil
	}
	return beyondLimits(l, []work.Tenant{team.InForce()})
}

// gpuLimit is a tenant's limit on GPUs of all models together. It is infinite if there is none.
func gpuLimit(t work.Tenant) float64 {
	limit := cmp.Or(t.LimitGPUs, math.Inf(1))
	if anyModel, ok := t.LimitModels[work.AnyModel]; ok {
		return min(limit, anyModel)
	}
	return limit
}

func guaranteesBeyondGPUs(l *loop.Loop, tenants []work.Tenant) (out []string) {
	gpus := 0
	for _, n := range l.GPUCounts() { // map order is irrelevant: a sum
		gpus += n
	}
	for _, t := range tenants {
		if gpus > 0 && t.GuaranteeGPUs > float64(gpus) {
			out = append(out, fmt.Sprintf("%s has a guaranteed quota of %g GPUs, but there are only %d: it cannot be met until more are added",
				work.DescribeHolder(t.Name), t.GuaranteeGPUs, gpus))
		}
	}
	return out
}

// MissedByDefaults names the tenants without a quota that the file's defaults do not reach. It is empty if there are none.
func MissedByDefaults(l *loop.Loop) string {
	var missed []string
	for name, t := range l.Auth().Tenants { // map order is irrelevant: they are sorted
		if t.HasNoQuota() {
			missed = append(missed, name)
		}
	}
	defaults := l.TenantDefaults()
	if defaults.Name == "" || len(missed) == 0 {
		return ""
	}
	slices.Sort(missed)
	limit := "none"
	if defaults.LimitGPUs > 0 {
		limit = fmt.Sprint(defaults.LimitGPUs)
	}
	return fmt.Sprintf("the default quotas apply only to new tenants, and miss these existing ones: %s. "+
		"To apply them there too, run: gpupool quota set '*' --limit %s", abbreviate(missed), limit)
}

// reachOfDefaults says what new defaults will not do.
func reachOfDefaults(l *loop.Loop, defaults work.Tenant) (out []string) {
	var own []string
	var followers []work.Tenant
	for name, t := range l.Auth().Tenants { // map order is irrelevant: they are sorted, or looked up by name
		if t.Source == work.FromDefaults || t.HasNoQuota() {
			defaults.Name = name
			followers = append(followers, defaults)
		} else if name != work.ModelsTenant {
			own = append(own, name)
		}
	}
	if len(own) > 0 {
		slices.Sort(own)
		out = append(out, "these tenants keep their own quotas: "+abbreviate(own))
	}
	return append(out, beyondLimits(l, followers)...)
}

func abbreviate(names []string) string {
	const maxNames = 20
	if len(names) > maxNames {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNames], ", "), len(names)-maxNames)
	}
	return cmp.Or(strings.Join(names, ", "), "none")
}
