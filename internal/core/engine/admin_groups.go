package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// The server looks up which of the configured Unix groups a tenant's user is in, and the journal keeps the answer. So the
// last known rules hold while the user database cannot be asked, even across a restart.

// SetGroups replaces a tenant's groups, and gives it the quotas that the configuration has for them.
type SetGroups struct {
	Tenant string
	Owner  string // of the tenant when its groups were looked up; nothing changes if it has another now
	Groups []string
	File   ConfigureTenants
}

func (ev SetGroups) apply(e *Engine) { e.admin.setGroups(ev) }

func (am *admin) setGroups(ev SetGroups) {
	old := am.quota.Tenant(ev.Tenant)
	if old == nil || old.Owner != ev.Owner || slices.Equal(old.Groups, ev.Groups) {
		return
	}
	t := *old
	t.Groups = slices.Clone(ev.Groups)
	am.emit(TenantSet{Tenant: t, KeepTokens: true})
	if t.Source != work.FromConfig && !am.followGroups(t, ev.File) && t.Source == work.FromGroup {
		am.followDefaults(t, ev.File.UserLimitGPUs)
	}
}

// followGroups gives a tenant that the file does not list the quotas of its first group there. It reports false if the
// tenant has no such group. While a bad entry may be the one that gave it its quotas, it keeps them.
func (am *admin) followGroups(old work.Tenant, file ConfigureTenants) bool {
	switch {
	case old.Source == work.FromConfig && file.refuses(old.Name):
		return false
	case old.Source == work.FromGroup && (file.refuses(old.Name) || slices.ContainsFunc(old.Groups, file.refuses)):
		return true
	}
	for _, entry := range file.Tenants {
		if slices.Contains(old.Groups, entry.Name) {
			entry.Name, entry.Owner, entry.Source = old.Name, old.Owner, work.FromGroup
			am.storeTenant(entry)
			return true
		}
	}
	return false
}
