package control

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
)

// TenantFile is the tenants of the configuration file, which are applied atomically. The entry named
// work.TenantDefaultsName holds the default quotas for new tenants. A tenant that is no longer listed reverts to the
// defaults. Unlisted tenants that were set through the API are not changed, and neither are defaults that were. An entry
// that names a group (work.IsGroup) gives its quotas to each member that is not listed.
type TenantFile struct {
	Tenants       []work.Tenant
	UserLimitGPUs float64 // default quota limit of a Unix user's tenant; 0 means the general default

	// Refused names the file's bad entries, whose tenants stay as they are. The empty name stands for all that are
	// not listed.
	Refused []string

	// Teams are in the file's order. One that is no longer listed is removed. RefusedTeams is like Refused, without
	// work.TeamPrefix.
	Teams        []work.Tenant
	RefusedTeams []string
}

// ConfigureTenants applies the teams, tenants and defaults of the configuration file.
func (am *Admin) ConfigureTenants(ev TenantFile) error {
	var defaults work.Tenant
	listed := map[string]bool{}
	named := slices.DeleteFunc(slices.Clone(ev.Tenants), func(t work.Tenant) bool { return work.IsGroup(t.Name) })
	for _, t := range named {
		if err := am.validateTenant(t); err != nil {
			return err
		}
		listed[t.Name] = true
		if t.Name == work.TenantDefaultsName {
			defaults = t
		}
	}
	if err := am.storeTeams(ev); err != nil {
		return err
	}
	kept := func(name string) bool { return !listed[name] && ev.refuses(name) }
	adminsDefaults := !listed[work.TenantDefaultsName] && am.Quota.Defaults().Source == work.FromAdmin
	if !adminsDefaults && !kept(work.TenantDefaultsName) && !sameTenant(defaults, am.Quota.Defaults()) {
		am.Emit(state.DefaultsSet{Defaults: defaults})
	}

	for _, old := range am.Quota.Tenants() {
		if !listed[old.Name] {
			am.followFile(old, ev)
		}
	}
	for _, t := range named {
		if old := am.Quota.Tenant(t.Name); old != nil {
			t.Owner = old.Owner
		}
		t.Source = work.FromConfig
		// A namespace has one tenant, so it stays with one whose entry was refused.
		t.Namespaces = slices.DeleteFunc(slices.Clone(t.Namespaces), func(namespace string) bool {
			holder := am.Quota.Tenant(am.Quota.TenantOf(namespace))
			return holder != nil && kept(holder.Name) && slices.Contains(holder.Namespaces, namespace)
		})
		if t.Name != work.TenantDefaultsName {
			am.storeTenant(t)
		}
	}
	am.assignTeams()
	am.removeUnlistedTeams(ev)
	return nil
}

// refuses reports whether the entry with this name may be among the file's bad ones.
func (ev TenantFile) refuses(name string) bool {
	return slices.Contains(ev.Refused, name) || slices.Contains(ev.Refused, "")
}

// followDefaults replaces a tenant's quotas with the defaults, whose later changes it then follows too.
func (am *Admin) followDefaults(old work.Tenant, userLimitGPUs float64) {
	var limit float64
	if old.Owner != "" { // The tenant was created for a Unix user or group.
		limit = userLimitGPUs
	}
	t := am.Quota.WithDefaults(work.Tenant{Name: old.Name, Owner: old.Owner, LimitGPUs: limit})
	t.Source = work.FromDefaults
	am.storeTenant(t)
}

// ResetQuota ends the overrides of a tenant or a team. It also drops the quotas that were set through the API, so that a
// tenant follows the defaults again.
type ResetQuota struct {
	Tenant        string
	UserLimitGPUs float64 // see TenantFile
}

// ResetQuota makes a tenant follow the defaults again.
func (am *Admin) ResetQuota(ev ResetQuota) error {
	t := am.Quota.Entry(ev.Tenant)
	hadOverrides := t != nil && t.NextOverrideEnd() != 0
	if hadOverrides {
		am.replace(t.WithoutOverrides(work.QuotaFields()...))
	}
	switch {
	case ev.Tenant == work.TenantDefaultsName:
		return work.Invalidf("expected a tenant, got %q, which stands for the defaults themselves: set its limits to none instead", ev.Tenant)
	case t == nil:
		return errNoEntry(ev.Tenant)
	case t.Source.IsInFile() && hadOverrides:
	case t.Source.IsInFile():
		return am.errConfigured(t.Name)
	case work.IsTeam(t.Name): // The defaults do not apply to teams.
		am.replace(work.Tenant{Name: t.Name})
	case t.Name == work.ModelsTenant: // The defaults do not apply to the models.
		am.storeTenant(work.Tenant{Name: t.Name, Owner: t.Owner, Source: work.FromServer})
	default:
		am.followDefaults(*t, ev.UserLimitGPUs)
	}
	return nil
}

// SetDefaults sets the default quotas, and applies them to every tenant that has none of its own.
type SetDefaults struct {
	Defaults      work.Tenant
	UserLimitGPUs float64 // see TenantFile
}

// SetDefaults replaces the quota of the tenants that have none of their own.
func (am *Admin) SetDefaults(ev SetDefaults) error {
	defaults, old := ev.Defaults, am.Quota.Defaults()
	defaults.Name, defaults.Source = work.TenantDefaultsName, old.Source
	if err := quota.Validate(defaults); err != nil {
		return err
	}
	switch inFile := old.Name != "" && old.Source != work.FromAdmin; {
	case sameTenant(defaults, old):
	case inFile: // The next reload would undo the change.
		return work.Conflictf(`the defaults are the tenant "*" of the server's configuration file: %s. `+
			"With the file's own values, this command applies them to the existing tenants", am.howToEdit("tenants"))
	default:
		defaults.Source = work.FromAdmin
		am.Emit(state.DefaultsSet{Defaults: defaults})
	}
	for _, t := range am.Quota.Tenants() {
		if t.Source == work.FromDefaults || t.HasNoQuota() {
			am.followDefaults(t, ev.UserLimitGPUs)
		}
	}
	return nil
}

// SetTenant creates or updates a tenant, unless the configuration file defines it.
func (am *Admin) SetTenant(t work.Tenant) error {
	var asMember error
	switch old := am.Quota.Tenant(t.Name); {
	case old == nil:
		asMember = quota.CheckNoGuarantee(t, am.teamFor(work.Tenant{Name: t.Name}))
		t = am.Quota.WithDefaults(t)
	case old.Source.IsInFile() && t.Source != old.Source:
		return withHintAtUntil(am.errConfigured(t.Name))
	default:
		asMember = quota.CheckNoGuarantee(t, old.Team)
	}
	if err := cmp.Or(am.validateTenant(t), asMember); err != nil {
		return err
	}
	am.storeTenant(t)
	return nil
}

// BindTenant names the owner of an existing tenant; see work.Tenant.Owner.
type BindTenant struct {
	Tenant, Owner string
	UserLimitGPUs float64 // see TenantFile
}

// BindTenant gives a tenant its owner. It never takes one from another.
func (am *Admin) BindTenant(ev BindTenant) error {
	switch old := am.Quota.Tenant(ev.Tenant); {
	case old == nil:
		return work.NotFoundf("tenant %q not found", ev.Tenant)
	case old.Owner == "":
		am.storeTenant(quota.WithOwner(*old, ev.Owner, ev.UserLimitGPUs))
	case old.Owner != ev.Owner:
		return work.Conflictf("tenant %s belongs to %s", ev.Tenant, old.Owner)
	}
	return nil
}

// HoldForDisk sets work.Tenant.FillsDisk for these tenants, and clears it for the rest.
func (am *Admin) HoldForDisk(names []string) {
	for _, t := range am.Quota.Tenants() {
		if fills := slices.Contains(names, t.Name); fills != t.FillsDisk {
			t.FillsDisk = fills
			am.Emit(state.TenantSet{Tenant: t, KeepTokens: true})
		}
	}
}

// validateTenant checks a tenant's settings, and that no removed tenant of the same name still holds resources.
func (am *Admin) validateTenant(t work.Tenant) error {
	_, err := am.tasksOfRemovedTenant(t.Name)
	return cmp.Or(quota.Validate(t), err)
}

func (am *Admin) errConfigured(tenant string) error {
	switch t := am.Quota.Entry(tenant); {
	case work.IsTeam(tenant):
		return work.Conflictf("%s is defined in the server's configuration file: %s", work.DescribeHolder(tenant), am.howToEdit("teams"))
	case t.Source == work.FromGroup && len(t.Groups) == 0:
		return work.Conflictf("tenant %s keeps its quota until its Unix groups can be looked up: the server's log says why they cannot", tenant)
	case t.Source == work.FromGroup:
		return work.Conflictf("tenant %s has the quota of a group (it is in %s), and only an entry with its own name overrides that: %s",
			tenant, strings.Join(t.Groups, ", "), am.howToEdit("tenants"))
	}
	return work.Conflictf("tenant %s is defined in the server's configuration file: %s", tenant, am.howToEdit("tenants"))
}

// howToEdit is worded for an admin, since nobody else may change tenants.
func (am *Admin) howToEdit(key string) string {
	onKubernetes := slices.ContainsFunc(am.pools.All, (*state.Pool).RunsPods)
	return remedy.Remedy{Kind: remedy.EditSettings, Name: key}.For(remedy.Reader{Role: work.RoleAdmin, Kubernetes: onKubernetes})
}

// storeTenant records a valid tenant's quotas, and puts it into its team. It keeps what the quotas do not say.
func (am *Admin) storeTenant(t work.Tenant) {
	if old := am.Quota.Tenant(t.Name); old != nil {
		t.Groups, t.CheckedGroups, t.FillsDisk = old.Groups, old.CheckedGroups, old.FillsDisk
		t.Created, t.Team, t.ChosenTeam, t.Overrides = old.Created, old.Team, old.ChosenTeam, old.Overrides
		t.Owner = cmp.Or(t.Owner, old.Owner) // It may have been bound since the caller read it.
		if t.Owner != old.Owner {            // Its user may not have existed at the last lookup.
			t.CheckedGroups = nil
		}
	}
	if t.Team = am.teamFor(t); t.Team != "" && t.Source == "" { // Its copy of the default guarantee would outlast the defaults.
		t = t.With(work.Tenant{}, work.FieldGuarantee)
	}
	am.replace(t)
}

// replace records a valid tenant or team as it is, unless it is unchanged.
func (am *Admin) replace(t work.Tenant) {
	old := am.Quota.Entry(t.Name)
	switch {
	case old != nil && sameTenant(*old, t):
	case work.IsTeam(t.Name):
		am.Emit(state.TeamSet{Team: t})
	default:
		if old == nil {
			t.Created = am.Now
		}
		if tasks, _ := am.tasksOfRemovedTenant(t.Name); len(tasks) > 0 {
			am.Emit(state.TasksPurged{Tasks: tasks})
		}
		am.Emit(state.TenantSet{Tenant: t, KeepTokens: true, IsNew: old == nil})
	}
}

func errNoEntry(name string) error {
	if work.IsTeam(name) {
		return work.NotFoundf("team %q not found: gpupool quota lists them", work.TeamName(name))
	}
	return work.NotFoundf("tenant %q not found: gpupool quota lists them", name)
}

// sameTenant reports whether two tenants are equal. Like the journal, it treats nil and empty lists as equal.
func sameTenant(a, b work.Tenant) bool { return fmt.Sprint(a) == fmt.Sprint(b) }

// tasksOfRemovedTenant lists the ended tasks of a removed tenant with this name. They must be purged before the name is
// reused, so that the new tenant cannot see them. It fails if one still holds resources.
func (am *Admin) tasksOfRemovedTenant(name string) (ids []work.TaskID, err error) {
	if am.Quota.Tenant(name) != nil {
		return nil, nil
	}
	for _, id := range am.taskStore.Ended {
		switch t := am.Tasks[id]; {
		case t.Tenant() != name: // Skip other tenants' tasks.
		case t.NewestLease != nil: // It still holds resources.
			return nil, work.Conflictf("a removed tenant was also named %s, and the GPUs of its task %d are still being "+
				"freed: retry later, or remove the host if it is gone for good (gpupool hosts remove)", name, id)
		default:
			ids = append(ids, id)
		}
	}
	return ids, nil
}

// RemoveTenant removes a tenant that has no unfinished task.
func (am *Admin) RemoveTenant(name string) error {
	switch t := am.Quota.Tenant(name); {
	case t == nil:
		return work.NotFoundf("tenant %q not found", name)
	case t.Source == work.FromConfig:
		return am.errConfigured(name)
	}
	n := 0
	for _, t := range am.Tasks { // map order is irrelevant: it only counts
		if t.Tenant() == name && !t.HasEnded() {
			n++
		}
	}
	if n > 0 {
		return work.Conflictf("tenant %s has %d unfinished tasks: cancel them first", name, n)
	}
	for _, t := range am.registry.Tokens() {
		if t.Tenant == name {
			am.Emit(state.TokenRemoved{ID: t.ID, Tenant: name})
		}
	}
	for _, b := range slices.Clone(am.bookings.All()) {
		if b.Tenant == name {
			am.bookingPolicy.End(b, "its tenant was removed")
		}
	}
	am.Emit(state.TenantRemoved{Name: name})
	return nil
}
