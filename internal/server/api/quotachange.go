package api

import (
	"cmp"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// maxOverride bounds a temporary quota. A later end is probably a mistyped year.
const maxOverride = 10 * 365 * 24 * time.Hour

// changeFor converts a request to set the quotas of a tenant, a team or the defaults. It also says what those will not do.
func (s *tenantAPI) changeFor(name string, old work.Tenant, spec apitype.TenantSpec) (_ engine.Event, warnings []string, _ error) {
	t := requestedQuota(name, old.InForce(), spec)
	fields, err := parseFields(spec.Fields)
	if err != nil {
		return nil, nil, err
	}
	isLasting := !work.IsTeam(name) && spec.Team == nil && spec.Until == nil
	switch {
	case isLasting && name == work.TenantDefaultsName:
		if fields != nil {
			t = work.Tenant{Name: name}.With(old, work.QuotaFields()...).With(t, fields...)
		}
		warnings = append(QuotaWarnings(s.Loop, []work.Tenant{t}), reachOfDefaults(s.Loop, t)...)
		return engine.SetDefaults{Defaults: t, UserLimitGPUs: s.UserTenantLimit}, warnings, nil
	case isLasting && fields == nil && len(old.Overrides) == 0:
		return engine.SetTenant{Tenant: t}, QuotaWarnings(s.Loop, []work.Tenant{t}), nil
	}

	change := engine.ChangeQuota{Values: t, Fields: fields}
	if fields == nil { // A client that writes back what it has read must not make a temporary setting last.
		change.Fields = differingFields(old.InForce(), t)
	}
	if spec.Until != nil {
		if ahead := time.Until(*spec.Until); ahead.Abs() > maxOverride {
			return nil, nil, work.Invalidf("until: expected a time in the next ten years, got %s", spec.Until.Format(time.RFC3339)).In("until")
		}
		change.Until = work.TimeOf(*spec.Until)
	}
	result := old.InForce().With(t, change.Fields...)
	result.Name = name
	return change, QuotaWarnings(s.Loop, []work.Tenant{result}), nil
}

// parseFields returns nil for an empty list.
func parseFields(list string) (fields []work.QuotaField, _ error) {
	if list == "" {
		return nil, nil
	}
	for field := range strings.SplitSeq(list, ",") {
		if !slices.Contains(work.QuotaFields(), work.QuotaField(field)) {
			return nil, work.Invalidf("fields: expected some of %s, got %q", strings.Trim(fmt.Sprint(work.QuotaFields()), "[]"), field)
		}
		fields = append(fields, work.QuotaField(field))
	}
	return slices.Compact(slices.Sorted(slices.Values(fields))), nil
}

// requestedQuota returns the settings of a request. For those that it may leave out, it has the present ones.
func requestedQuota(name string, present work.Tenant, spec apitype.TenantSpec) work.Tenant {
	t := work.Tenant{
		Name:          name,
		LimitGPUs:     spec.LimitGPUs,
		GuaranteeGPUs: spec.Guarantee,
		MaxWaiting:    spec.MaxWaiting,
		MaxRunning:    spec.MaxRunning,
		Weight:        spec.Weight,
		Owner:         present.Owner,
		ZeroGuarantee: spec.Guarantee == 0 && *cmp.Or(spec.ZeroGuarantee, &present.ZeroGuarantee),
		Team:          work.TeamName(*cmp.Or(spec.Team, &present.Team)),
	}
	if spec.Limits == nil {
		return t.With(present, work.FieldModels, work.FieldCPUs, work.FieldMemory)
	}
	t.LimitCPUMilli, t.LimitMemMiB = int64(math.Ceil(spec.Limits.CPUs*1000)), spec.Limits.MemoryMiB
	if len(spec.Limits.Models) > 0 {
		t.LimitModels = spec.Limits.Models
	}
	return t
}

func differingFields(a, b work.Tenant) []work.QuotaField {
	a.Weight, b.Weight = cmp.Or(a.Weight, 1), cmp.Or(b.Weight, 1)
	return slices.DeleteFunc(work.QuotaFields(), func(field work.QuotaField) bool {
		return reflect.DeepEqual(work.Tenant{}.With(a, field), work.Tenant{}.With(b, field))
	})
}
