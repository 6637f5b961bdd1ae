package engine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
)

// ConfigureTenants atomically applies the tenants in the configuration file. The entry named work.TenantDefaultsName
// holds the default quotas for new tenants. A tenant that is no longer listed reverts to the defaults. Unlisted tenants
// that were set through the API are not changed, and neither are defaults that were. An entry that names a group
// (work.IsGroup) gives its quotas to each member that is not listed.
type ConfigureTenants struct {
	Tenants       []work.Tenant
	UserLimitGPUs float64 // default quota limit of a Unix user's tenant; 0 means the general default

	// Refused names the file's bad entries, whose tenants stay as they are. The empty name stands for all that are
	// not listed.
	Refused []string
}

func (ev ConfigureTenants) apply(e *Engine) { e.step.out.Err = e.admin.configureTenants(ev) }

func (am *admin) configureTenants(ev ConfigureTenants) error {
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
	kept := func(name string) bool { return !listed[name] && ev.refuses(name) }
	adminsDefaults := !listed[work.TenantDefaultsName] && am.quota.Defaults().Source == work.FromAdmin
	if !adminsDefaults && !kept(work.TenantDefaultsName) && !sameTenant(defaults, am.quota.Defaults()) {
		am.emit(DefaultsSet{Defaults: defaults})
	}

	for _, old := range am.quota.Tenants() {
		if !listed[old.Name] {
			am.followFile(old, ev)
		}
	}
	for _, t := range named {
		if old := am.quota.Tenant(t.Name); old != nil {
			t.Owner = old.Owner
		}
		t.Source = work.FromConfig
		// A namespace has one tenant, so it stays with one whose entry was refused.
		t.Namespaces = slices.DeleteFunc(slices.Clone(t.Namespaces), func(namespace string) bool {
			holder := am.quota.Tenant(am.quota.TenantOf(namespace))
			return holder != nil && kept(holder.Name) && slices.Contains(holder.Namespaces, namespace)
		})
		if t.Name != work.TenantDefaultsName {
			am.storeTenant(t)
		}
	}
	return nil
}

// refuses reports whether the entry with this name may be among the file's bad ones.
func (ev ConfigureTenants) refuses(name string) bool {
	return slices.Contains(ev.Refused, name) || slices.Contains(ev.Refused, "")
}

// followDefaults replaces a tenant's quotas with the defaults, whose later changes it then follows too.
func (am *admin) followDefaults(old work.Tenant, userLimitGPUs float64) {
	var limit float64
	if old.Owner != "" { // The tenant was created for a Unix user or group.
		limit = userLimitGPUs
	}
	t := am.quota.WithDefaults(work.Tenant{Name: old.Name, Owner: old.Owner, LimitGPUs: limit})
	t.Source = work.FromDefaults
	am.storeTenant(t)
}

// ResetQuota drops a tenant's own quotas, so that it follows the defaults again.
type ResetQuota struct {
	Tenant        string
	UserLimitGPUs float64 // see ConfigureTenants
}

func (ev ResetQuota) apply(e *Engine) { e.step.out.Err = e.admin.resetQuota(ev) }

func (am *admin) resetQuota(ev ResetQuota) error {
	switch t := am.quota.Tenant(ev.Tenant); {
	case ev.Tenant == work.TenantDefaultsName:
		return work.Invalidf("expected a tenant, got %q, which stands for the defaults themselves: set its limits to none instead", ev.Tenant)
	case t == nil:
		return work.NotFoundf("tenant %q not found: gpupool quota lists them", ev.Tenant)
	case t.Source.IsInFile():
		return am.errConfigured(t.Name)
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
	UserLimitGPUs float64 // see ConfigureTenants
}

func (ev SetDefaults) apply(e *Engine) { e.step.out.Err = e.admin.setDefaults(ev) }

func (am *admin) setDefaults(ev SetDefaults) error {
	defaults, old := ev.Defaults, am.quota.Defaults()
	defaults.Name, defaults.Source = work.TenantDefaultsName, old.Source
	if err := quota.Validate(defaults); err != nil {
		return err
	}
	switch inFile := old.Name != "" && old.Source != work.FromAdmin; {
	case sameTenant(defaults, old):
	case inFile: // The next reload would undo the change.
		return work.Conflictf(`the defaults are the tenant "*" of the server's configuration file: %s. `+
			"With the file's own values, this command applies them to the existing tenants", am.howToEditTenants())
	default:
		defaults.Source = work.FromAdmin
		am.emit(DefaultsSet{Defaults: defaults})
	}
	for _, t := range am.quota.Tenants() {
		if t.Source == work.FromDefaults || t.HasNoQuota() {
			am.followDefaults(t, ev.UserLimitGPUs)
		}
	}
	return nil
}

func (am *admin) setTenant(t work.Tenant) error {
	switch old := am.quota.Tenant(t.Name); {
	case old == nil:
		t = am.quota.WithDefaults(t)
	case old.Source.IsInFile() && t.Source != old.Source:
		return am.errConfigured(t.Name)
	}
	if err := am.validateTenant(t); err != nil {
		return err
	}
	am.storeTenant(t)
	return nil
}

// validateTenant checks a tenant's settings, and that no removed tenant of the same name still holds resources.
func (am *admin) validateTenant(t work.Tenant) error {
	_, err := am.tasksOfRemovedTenant(t.Name)
	return cmp.Or(quota.Validate(t), err)
}

func (am *admin) errConfigured(tenant string) error {
	switch t := am.quota.Tenant(tenant); {
	case t.Source == work.FromGroup && len(t.Groups) == 0:
		return work.Conflictf("tenant %s keeps its quota until its Unix groups can be looked up: the server's log says why they cannot", tenant)
	case t.Source == work.FromGroup:
		return work.Conflictf("tenant %s has the quota of a group (it is in %s), and only an entry with its own name overrides that: %s",
			tenant, strings.Join(t.Groups, ", "), am.howToEditTenants())
	}
	return work.Conflictf("tenant %s is defined in the server's configuration file: %s", tenant, am.howToEditTenants())
}

// howToEditTenants is worded for an admin, since nobody else may change tenants.
func (am *admin) howToEditTenants() string {
	onKubernetes := slices.ContainsFunc(am.pools.all, (*pool).RunsPods)
	return remedy.Remedy{Kind: remedy.EditSettings, Name: "tenants"}.For(remedy.Reader{Role: work.RoleAdmin, Kubernetes: onKubernetes})
}

// storeTenant records a valid tenant, unless it is unchanged.
func (am *admin) storeTenant(t work.Tenant) {
	t.Created = am.now
	if old := am.quota.Tenant(t.Name); old != nil {
		t.Created, t.Groups, t.CheckedGroups = old.Created, old.Groups, old.CheckedGroups
		if t.Owner != old.Owner { // Its user may not have existed at the last lookup.
			t.CheckedGroups = nil
		}
		if sameTenant(*old, t) {
			return
		}
	}
	if tasks, _ := am.tasksOfRemovedTenant(t.Name); len(tasks) > 0 {
		am.emit(TasksPurged{Tasks: tasks})
	}
	am.emit(TenantSet{Tenant: t, KeepTokens: true, IsNew: am.quota.Tenant(t.Name) == nil})
}

// sameTenant reports whether two tenants are equal. Like the journal, it treats nil and empty lists as equal.
func sameTenant(a, b work.Tenant) bool { return fmt.Sprint(a) == fmt.Sprint(b) }

// tasksOfRemovedTenant lists the ended tasks of a removed tenant with this name. They must be purged before the name is
// reused, so that the new tenant cannot see them. It fails if one still holds resources.
func (am *admin) tasksOfRemovedTenant(name string) (ids []work.TaskID, err error) {
	if am.quota.Tenant(name) != nil {
		return nil, nil
	}
	for _, id := range am.taskStore.ended {
		switch t := am.tasks[id]; {
		case t.Tenant() != name: // Skip other tenants' tasks.
		case t.newestLease != nil: // It still holds resources.
			return nil, work.Conflictf("a removed tenant was also named %s, and the GPUs of its task %d are still being "+
				"freed: retry later, or remove the host if it is gone for good (gpupool hosts remove)", name, id)
		default:
			ids = append(ids, id)
		}
	}
	return ids, nil
}

func (am *admin) removeTenant(name string) error {
	switch t := am.quota.Tenant(name); {
	case t == nil:
		return work.NotFoundf("tenant %q not found", name)
	case t.Source == work.FromConfig:
		return am.errConfigured(name)
	}
	n := 0
	for _, t := range am.tasks { // map order is irrelevant: it only counts
		if t.Tenant() == name && !t.HasEnded() {
			n++
		}
	}
	if n > 0 {
		return work.Conflictf("tenant %s has %d unfinished tasks: cancel them first", name, n)
	}
	for _, t := range am.registry.Tokens() {
		if t.Tenant == name {
			am.emit(TokenRemoved{ID: t.ID, Tenant: name})
		}
	}
	for _, b := range slices.Clone(am.bookings.All()) {
		if b.Tenant == name {
			am.bookingPolicy.end(b, "its tenant was removed")
		}
	}
	am.emit(TenantRemoved{Name: name})
	return nil
}

// TenantDefaults returns the default quotas.
func (e *Engine) TenantDefaults() work.Tenant { return e.admin.quota.Defaults() }

// TenantsBegan returns, for each tenant, the last task from before its creation. Events of earlier tasks belong to a removed
// tenant of that name. It lacks the tenants that 0.10.0 or an earlier release created, which see all that has their name.
func (e *Engine) TenantsBegan() map[string]work.TaskID { return maps.Clone(e.taskStore.tenantsBegan) }
