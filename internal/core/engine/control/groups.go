package control

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// The server looks up which of the configured Unix groups a tenant's user is in, and the journal keeps the answer. So the
// last known rules hold while the user database cannot be asked, even across a restart.

// SetGroups replaces a tenant's groups, and gives it the quotas that the configuration has for them.
type SetGroups struct {
	Tenant  string
	Owner   string // of the tenant when its groups were looked up; nothing changes if it has another now
	Groups  []string
	Checked []string // see work.Tenant.CheckedGroups
	File    TenantFile
}

// SetGroups records the Unix groups of a tenant's owner, unless the tenant now has another owner.
func (am *Admin) SetGroups(ev SetGroups) {
	old := am.Quota.Tenant(ev.Tenant)
	if old == nil || old.Owner != ev.Owner || slices.Equal(old.Groups, ev.Groups) && slices.Equal(old.CheckedGroups, ev.Checked) {
		return
	}
	t := *old
	t.Groups, t.CheckedGroups = slices.Clone(ev.Groups), slices.Clone(ev.Checked)
	am.Emit(state.TenantSet{Tenant: t, KeepTokens: true})
	if t.Source != work.FromConfig {
		am.followFile(t, ev.File)
	}
	am.storeTenant(*am.Quota.Tenant(t.Name)) // Its team may have changed, even if its quotas have not.
}

// followFile gives a tenant that the file does not list the quotas of its first group there, or else the defaults, unless
// it has its own. While its group is not known, or a bad entry may be the one that gave it its quotas, it keeps them.
func (am *Admin) followFile(old work.Tenant, file TenantFile) {
	if old.Source.IsInFile() && file.refuses(old.Name) || old.Source == work.FromGroup && slices.ContainsFunc(old.Groups, file.refuses) {
		return
	}
	for _, entry := range file.Tenants {
		switch {
		case !work.IsGroup(entry.Name) || old.Name == work.ModelsTenant:
		case slices.Contains(old.Groups, entry.Name):
			entry.Name, entry.Owner, entry.Source = old.Name, old.Owner, work.FromGroup
			am.storeTenant(entry)
			return
		case !slices.Contains(old.CheckedGroups, entry.Name):
			if old.Source == work.FromConfig { // Its own entry is gone, so it can be removed, and the next lookup decides.
				old.Source, old.Namespaces = work.FromGroup, nil
				am.storeTenant(old)
			}
			return
		}
	}
	if old.Source.IsInFile() || old.Source == work.FromDefaults {
		am.followDefaults(old, file.UserLimitGPUs)
	}
}
