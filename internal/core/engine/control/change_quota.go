package control

import (
	"errors"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/work"
)

// ChangeQuota changes some settings of a tenant or a team, which it creates if necessary. It ends the overrides of those
// settings, and leaves the others.
type ChangeQuota struct {
	Values work.Tenant // its name, and the values of Fields
	Fields []work.QuotaField
	Until  work.Time // if set, the change is an override, which even an entry of the configuration file can have
}

// ChangeQuota applies a change, or says why it would not be in force.
func (am *Admin) ChangeQuota(ev ChangeQuota) error {
	if err := am.checkChange(ev); err != nil {
		return err
	}
	t, err := am.changed(ev)
	if err != nil {
		return err
	}
	if _, err := am.tasksOfRemovedTenant(t.Name); err != nil {
		return err
	}
	am.replace(t)
	return nil
}

func (am *Admin) checkChange(ev ChangeQuota) error {
	name, team := ev.Values.Name, ev.Values.Team
	joins := slices.Contains(ev.Fields, work.FieldTeam) && team != ""
	switch {
	case name == work.TenantDefaultsName:
		return work.Invalidf("expected a tenant or a team, got %q: the defaults can have no team and no end", name)
	case ev.Until != 0 && ev.Until <= am.Now:
		return work.Invalidf("expected an end in the future, got %s", ev.Until.Std().UTC().Format(time.RFC3339)).In("until")
	case ev.Until != 0 && len(ev.Fields) == 0:
		return work.Invalidf("expected a quota that ends at %s, got none that differs from the present ones", ev.Until.Text())
	case ev.Until != 0 && work.IsTeam(name) && am.Quota.Entry(name) == nil:
		return errNoEntry(name)
	case joins && name == work.ModelsTenant:
		return work.Invalidf("the tenant %s serves everyone, so it cannot be in a team: give it a quota of its own", name)
	case joins && !work.IsTeam(name) && am.Quota.Entry(work.TeamPrefix+team) == nil:
		return work.NotFoundf("team %q not found: gpupool quota lists them, and gpupool quota set %s%s --weight 1 creates it", team, work.TeamPrefix, team)
	}
	return nil
}

// changed returns an entry as a change leaves it.
func (am *Admin) changed(ev ChangeQuota) (work.Tenant, error) {
	before := am.entryBefore(ev).After(am.Now)
	t := before.WithoutOverrides(ev.Fields...)
	if ev.Until != 0 {
		t.Overrides = append(t.Overrides, work.Override{Until: ev.Until, Fields: slices.Clone(ev.Fields), Values: work.Tenant{}.With(ev.Values, ev.Fields...)})
		return t, am.Quota.ValidateChange(t, ev.Fields)
	}

	setsTeam := slices.Contains(ev.Fields, work.FieldTeam)
	if setsQuota := len(ev.Fields) > 1 || len(ev.Fields) == 1 && !setsTeam; setsQuota {
		if t.Source.IsInFile() {
			return t, withHintAtUntil(am.errConfigured(t.Name))
		}
		if t.Team != "" { // The default guarantee, which is not in force, must not become its own.
			t = t.With(work.Tenant{}, work.FieldGuarantee)
		}
		t.Source = ""
	}
	t = t.With(ev.Values, ev.Fields...)
	if slices.Contains(ev.Fields, work.FieldModels) {
		t = quota.KeepOtherModelsTemporary(before, t)
	}
	switch err := am.Quota.ValidateChange(t, ev.Fields); {
	case err != nil || work.IsTeam(t.Name):
		return t, err
	case setsTeam:
		return am.withChosenTeam(t)
	case slices.Contains(ev.Fields, work.FieldGuarantee) && t.Team != "": // It may be outside its team only for a time.
		return t, quota.CheckNoGuarantee(t, t.Team)
	}
	t.Team = am.teamFor(t)
	return t, nil
}

// withChosenTeam records that an admin has chosen t.Team, unless the configuration file would overrule that.
func (am *Admin) withChosenTeam(t work.Tenant) (work.Tenant, error) {
	t.ChosenTeam = t.Team
	matching, isListed := am.matchingTeam(t)
	if isListed && matching != t.Team || am.teamFor(t) != t.Team {
		return t, withHintAtUntil(work.Conflictf("the server's configuration file puts tenant %s into team %s: %s", t.Name, matching, am.howToEdit("teams")))
	}
	if isListed { // It leaves when the file says so.
		t.ChosenTeam = ""
	}
	return t, nil
}

// entryBefore returns the entry that a change applies to, which may be new.
func (am *Admin) entryBefore(ev ChangeQuota) work.Tenant {
	t := work.Tenant{Name: ev.Values.Name}
	switch old := am.Quota.Entry(t.Name); {
	case old != nil:
		return *old
	case work.IsTeam(t.Name):
		return t
	case t.Name == work.ModelsTenant:
		t.Source = work.FromServer
	}
	t = am.Quota.WithDefaults(t)
	t.Team = am.teamFor(t)
	return t
}

// withHintAtUntil completes the refusal of a change that the configuration file would undo.
func withHintAtUntil(err error) error {
	if e, ok := errors.AsType[*work.Error](err); ok {
		e.Msg += ". For a temporary change, add --until"
	}
	return err
}

// ReviewOverrides ends the overrides that are due, and brings back those that a wrong clock has ended.
func (am *Admin) ReviewOverrides() {
	for _, t := range slices.Concat(am.Quota.Teams(), am.Quota.Tenants()) {
		if len(t.Overrides) == 0 {
			continue
		}
		var rest []work.Override
		for _, o := range t.Overrides {
			isDue := o.Until <= am.Now
			o.Missed = isDue && (o.Missed || am.Now > o.Until.Add(time.Minute))
			if !isDue || o.Missed {
				rest = append(rest, o)
			}
		}
		t.Overrides = rest
		am.replace(t)
	}
}
