package quota

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
)

// maxGPUs keeps a limit, in thousandths, far from overflow.
const maxGPUs = 1_000_000

// Validate returns an error if a tenant's name or quotas make no sense.
func Validate(t work.Tenant) error {
	if t.Name == "" || strings.ContainsAny(t.Name, " \t\n/\x00") {
		return work.Invalidf("invalid tenant name %q: expected one word without spaces or slashes", t.Name)
	}
	return validateQuotas(t)
}

// ValidateTeam is Validate for a team.
func ValidateTeam(t work.Tenant) error {
	switch err := work.CheckTeamName(work.TeamName(t.Name)); {
	case err != nil:
		return err
	case !work.IsTeam(t.Name):
		return work.Invalidf("expected a team such as %s%s, got %q", work.TeamPrefix, t.Name, t.Name)
	case t.MaxWaiting != 0:
		return work.Invalidf("%s cannot have a limit on queued tasks, because each tenant is admitted by itself: set it for the members", holder(t.Name))
	case t.Team != "" || t.ChosenTeam != "":
		return work.Invalidf("%s cannot be in a team: there are two levels, and only tenants are members", holder(t.Name))
	}
	return validateQuotas(t)
}

func validateQuotas(t work.Tenant) error {
	switch {
	case t.LimitGPUs < 0 || t.GuaranteeGPUs < 0 || t.MaxWaiting < 0 ||
		t.MaxRunning < 0 || t.Weight < 0 || t.LimitCPUMilli < 0 || t.LimitMemMiB < 0:
		return work.Invalidf("%s: limits, guaranteed quota and weight must not be negative", holder(t.Name))
	case t.LimitGPUs > 0 && t.GuaranteeGPUs > t.LimitGPUs:
		return work.Invalidf("%s: a guaranteed quota of %g GPUs exceeds its quota limit of %g",
			holder(t.Name), t.GuaranteeGPUs, t.LimitGPUs)
	}
	for _, model := range slices.Sorted(maps.Keys(t.LimitModels)) {
		if limit := t.LimitModels[model]; model == "" || !(limit >= 0 && limit <= maxGPUs) { // This form also rejects NaN.
			return work.Invalidf("%s: expected a GPU model with a limit from 0 to %d, such as H100=2, got %q=%g",
				holder(t.Name), maxGPUs, model, limit)
		}
	}
	return nil
}

// ValidateChange checks a tenant or team of which an admin has just changed some fields, with its overrides. It refuses what
// would not be in force.
func (q *Ledger) ValidateChange(t work.Tenant, fields []work.QuotaField) error {
	now, validate := t.Overridden(), Validate
	if work.IsTeam(t.Name) {
		validate = ValidateTeam
	}
	setsGuarantee := slices.Contains(fields, work.FieldGuarantee)
	switch hasOwn := now.GuaranteeGPUs != t.GuaranteeGPUs || q.HasOwnGuarantee(t); {
	case now.Team == "" || now.GuaranteeGPUs <= 0 || work.IsTeam(t.Name):
	case slices.Contains(fields, work.FieldTeam) && (hasOwn || setsGuarantee):
		return work.Invalidf("%s, and add --guarantee 0 here", work.DescribeMembersGuarantee(now, now.Team))
	case setsGuarantee:
		return errMembersGuarantee(t.Name, now.Team)
	}
	if now.Team != "" || !setsGuarantee && !slices.Contains(fields, work.FieldLimit) {
		now.GuaranteeGPUs = t.InForce().GuaranteeGPUs // This change is not the cause of a guarantee above the limit.
	}
	return cmp.Or(validate(t), validate(now))
}

// CheckNoGuarantee refuses a guarantee for a tenant that is in a team. An empty team stands for none.
func CheckNoGuarantee(t work.Tenant, team string) error {
	if team != "" && t.GuaranteeGPUs > 0 {
		return errMembersGuarantee(t.Name, team)
	}
	return nil
}

func errMembersGuarantee(tenant, team string) error {
	return work.Invalidf("tenant %s is in team %s, and a member has no guaranteed quota of its own: set that of %s%[2]s, "+
		"or take the tenant out of the team with --team %[4]s", tenant, team, work.TeamPrefix, work.NoTeam)
}
