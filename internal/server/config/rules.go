package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
)

// This file checks the rules that name a kind of GPU, a tenant or a Unix group. One that can never work is refused. One
// that matches nothing on this machine gets a warning, since the card or the user may come later.

var (
	kindName  = lazyregexp.New(`^(\*|[A-Za-z0-9][A-Za-z0-9._+ -]*(\|[A-Za-z0-9][A-Za-z0-9._+ -]*)*)$`)
	groupName = lazyregexp.New(`^@[^\s:,*?@-][^\n:,*?]*$`) // A directory service's groups may have spaces.
)

func checkKind(key, kind string) error {
	if kind != "" && !kindName().MatchString(kind) {
		return keyErrorf(key, "expected a kind of GPU such as A100, 4090 or A100|H100, got %q", kind)
	}
	return nil
}

// checkGroup accepts any name that is not a group's.
func (c Config) checkGroup(key, name string) error {
	switch {
	case !work.IsGroup(name):
	case !groupName().MatchString(name):
		return keyErrorf(key, `expected @ and the name of one Unix group, such as "@students", got %q`, name)
	case c.Auth.Users.Tenant == "group":
		return keyErrorf(key, "%s needs a tenant for each user, but auth.users.tenant is group: name that group's tenant without the @", name)
	}
	return nil
}

// checkRules checks a pool's default kind and time limits.
func (c Config) checkRules(key string, p *Pool) error {
	err := checkKind(key+".default_kind", p.DefaultKind)
	for i, limit := range p.TimeLimits {
		prefix := fmt.Sprintf("%s.time_limits[%d].", key, i)
		for _, name := range limit.Tenants {
			err = cmp.Or(err, c.checkGroup(prefix+"tenants", name))
		}
		err = cmp.Or(err, checkKind(prefix+"kind", limit.Kind), c.checkLimit(prefix, limit))
	}
	return err
}

func (c Config) checkLimit(prefix string, limit TimeLimit) error {
	switch {
	case limit.Kind != "" && c.Kubernetes.Serve:
		return keyErrorf(prefix+"kind", "not supported on Kubernetes, where pods name no kind and would all get the shortest limit: "+
			"give each kind's nodes a pool of their own")
	case limit.DefaultRun > 0 && limit.Class != "" && work.Class(limit.Class) != work.Training:
		return keyErrorf(prefix+"default_run", "it applies only to training, and this rule is for the class %s: use max_run", limit.Class)
	case limit.MaxRun > 0 && limit.DefaultRun > limit.MaxRun:
		return keyErrorf(prefix+"default_run", "expected at most max_run (%s), got %s",
			work.FormatDuration(time.Duration(limit.MaxRun)), work.FormatDuration(time.Duration(limit.DefaultRun)))
	}
	return nil
}

// CheckPools checks the pools' rules again, after a flag has said that the server runs on Kubernetes.
func (c Config) CheckPools() (err error) {
	for i := range c.Pools {
		err = cmp.Or(err, c.checkRules(fmt.Sprintf("pools[%d]", i), &c.Pools[i]))
	}
	return err
}

// Machine is what the rules are compared with. Its functions are called only for a rule that needs them.
type Machine struct {
	Nodes     func() []apitype.NodeType // none if the hardware is not known; their Pool may be empty
	HasTenant func(name string) bool
	HasToken  func(tenant string) bool // only for Unmatched
}

// Unmatched is UnmatchedRules, and the kinds and names in quotas. A running server warns of those wherever a quota is set.
func (c Config) Unmatched(m Machine) []string {
	absent := c.tenantsWithoutAccounts()
	warnings := append(c.unmatchedRules(m, absent), c.unmatchedTeamKinds(m)...)
	for _, t := range c.Tenants {
		for _, kind := range slices.Sorted(maps.Keys(t.LimitModels)) {
			warnings = append(warnings, m.lacksKind("limit_models of tenant "+t.Name, "", kind, isKindOf)...)
		}
		if c.standsForNobody(t.Name, absent[t.Name]) && !m.HasToken(t.Name) {
			warnings = append(warnings, fmt.Sprintf("an entry of tenants names %s, which is no %s of this machine, and has no token yet",
				t.Name, c.Auth.Users.Tenant))
		}
	}
	return warnings
}

// standsForNobody reports whether only a token could use the tenant of an entry.
func (c Config) standsForNobody(name string, isAbsent bool) bool {
	takesAnyName := c.Kubernetes.Serve || c.Auth.OIDC.Issuer != "" || c.Auth.Certificates.TenantFrom != ""
	if takesAnyName || isBuiltIn(name) || name == work.TenantDefaultsName || work.IsGroup(name) {
		return false
	}
	return isAbsent || !people.Exists(name)
}

// tenantsWithoutAccounts returns entries of tenants that name no Unix user or group, and so need no lookup of their own.
func (c Config) tenantsWithoutAccounts() map[string]bool {
	var names []string
	for _, t := range c.Tenants {
		if !c.Kubernetes.Serve && !work.IsGroup(t.Name) {
			names = append(names, t.Name)
		}
	}
	return people.Absent(names)
}

func isBuiltIn(tenant string) bool {
	return tenant == "default" || work.TenantNamed(tenant) == work.NamesakeTenant
}

// UnmatchedRules warns of each kind, tenant and group that the file names in vain. It asks the user database.
func (c Config) UnmatchedRules(m Machine) []string {
	return c.unmatchedRules(m, c.tenantsWithoutAccounts())
}

func (c Config) unmatchedRules(m Machine, absent map[string]bool) (warnings []string) {
	for _, p := range c.Pools {
		warnings = append(warnings, m.lacksKind("default_kind of pool "+p.Name, p.Name, p.DefaultKind, isKindOf)...)
		for _, limit := range p.TimeLimits {
			where := "a time limit of pool " + p.Name
			warnings = append(warnings, m.lacksKind(where, p.Name, limit.Kind, isKindOf)...)
			for _, name := range limit.Tenants {
				warnings = append(warnings, c.lacksTenant(where, name, m)...)
			}
		}
	}
	for _, t := range c.Tenants {
		if len(t.Namespaces) == 0 && !absent[t.Name] {
			warnings = append(warnings, c.lacksTenant("an entry of tenants", t.Name, m)...)
		}
	}
	warnings = append(warnings, c.unmatchedMembers(m)...)
	isSelected := func(kind string, nodes []apitype.NodeType) bool { return len(gputype.Select(nodes, kind)) > 0 }
	for _, alias := range slices.Concat(c.Slurm.Partitions, c.Slurm.GPUTypes, c.Slurm.Constraints) {
		warnings = append(warnings, m.lacksKind("the entry of slurm for "+alias.Names[0], alias.Pool, alias.Model, isSelected)...)
	}
	return slices.Compact(warnings)
}

func isKindOf(kind string, nodes []apitype.NodeType) bool {
	return slices.ContainsFunc(nodes, func(n apitype.NodeType) bool { return work.IsKind(kind, n.Model) })
}

// lacksKind warns of each name in a kind that no GPU of a pool has. An empty pool stands for all.
func (m Machine) lacksKind(where, pool, kind string, matches func(string, []apitype.NodeType) bool) (warnings []string) {
	if kind == "" || kind == work.AnyModel {
		return nil
	}
	nodes := slices.DeleteFunc(slices.Clone(m.Nodes()), func(n apitype.NodeType) bool { return n.GPUs == 0 })
	if inPool := slices.DeleteFunc(slices.Clone(nodes), func(n apitype.NodeType) bool { return n.Pool != pool }); len(inPool) > 0 {
		nodes = inPool // Otherwise the server does not have that pool yet.
	}
	for name := range strings.SplitSeq(kind, "|") {
		if len(nodes) > 0 && !matches(name, nodes) {
			warnings = append(warnings, fmt.Sprintf("%s names the kind %q, which matches no GPU: the kinds are %s",
				where, name, strings.Join(gputype.Models(nodes), ", ")))
		}
	}
	return warnings
}

// lacksTenant warns of a name that stands for nobody, or that was probably meant as a group.
func (c Config) lacksTenant(where, name string, m Machine) []string {
	hasGroup := func(name string) bool { _, err := people.GroupID(name); return err == nil }
	if group, isGroup := strings.CutPrefix(name, work.GroupPrefix); isGroup {
		if hasGroup(group) {
			return nil
		}
		return []string{fmt.Sprintf("%s names the group %s, which cannot be found on this machine (getent group %s)", where, name, group)}
	}
	if c.Kubernetes.Serve || isBuiltIn(name) || strings.ContainsAny(name, "*?[") { // Any namespace is a tenant; see also tenantPatterns.
		return nil
	}
	byGroup := c.Auth.Users.Tenant == "group"
	if _, err := people.Parse(name); err == nil && !byGroup {
		return nil
	}
	switch isGroup := hasGroup(name); {
	case isGroup && !byGroup:
		return []string{fmt.Sprintf(`%s names the tenant %s, and so misses the members of the Unix group %[2]s, who are tenants of their own: for those, write "@%[2]s"`, where, name)}
	case isGroup || slices.ContainsFunc(c.Tenants, func(t Tenant) bool { return t.Name == name }) || m.HasTenant(name):
		return nil
	}
	return []string{fmt.Sprintf("%s names %s, which is no known tenant, and no %s of this machine", where, name, c.Auth.Users.Tenant)}
}
