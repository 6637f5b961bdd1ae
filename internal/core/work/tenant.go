package work

import "strings"

// Tenant is the unit of trust, and has a quota and a fair share. A limit of zero means none. A team is stored in the same
// form, under a name with TeamPrefix.
type Tenant struct {
	Name          string   `json:"name"`
	LimitGPUs     float64  `json:"limit_gpus,omitempty"`
	GuaranteeGPUs float64  `json:"guarantee_gpus,omitempty"` // lent while unused, and reclaimed by preemption
	MaxWaiting    int      `json:"max_waiting,omitempty"`    // queued tasks
	MaxRunning    int      `json:"max_running,omitempty"`    // tasks that hold resources
	Weight        float64  `json:"weight,omitempty"`         // in fair sharing; 0 means 1
	Tokens        []string `json:"tokens,omitempty"`         // hashes, in older journals: see Token
	Owner         string   `json:"owner,omitempty"`          // the account that the tenant was created for, "uid 1001" or "gid 1001"; names can be reused

	// Created tells the tenant from a removed one of the same name. It is 0 for those of data format 13 or earlier.
	Created Time `json:"created,omitempty"`

	// Groups are the Unix groups of its user that the configuration names, such as "@students", as last looked up.
	Groups []string `json:"groups,omitempty"`
	// CheckedGroups are those that the last answered lookup asked about. Of any other, it is not known whether its user is in it.
	CheckedGroups []string `json:"checked_groups,omitempty"`

	// FillsDisk says that its logs are filling the server's disk, so its queued tasks wait.
	FillsDisk bool `json:"fills_disk,omitempty"`

	// ZeroGuarantee says that an admin set the guarantee of ModelsTenant to 0, which turns the default floor off.
	ZeroGuarantee bool `json:"zero_guarantee,omitempty"`

	// LimitModels limits GPUs by kind; see IsKind. Here zero is a limit, which forbids the model.
	LimitModels   map[string]float64 `json:"limit_models,omitempty"`
	LimitCPUMilli int64              `json:"limit_cpu_milli,omitempty"`
	LimitMemMiB   int64              `json:"limit_memory_mib,omitempty"`

	Namespaces []string     `json:"namespaces,omitempty"` // the Kubernetes namespaces whose pods belong to the tenant
	Source     TenantSource `json:"source,omitempty"`

	// Team is the team that the configuration or ChosenTeam puts it in, such as "vision". An override may say otherwise.
	Team string `json:"team,omitempty"`
	// ChosenTeam is the team that an admin has named for it through the API.
	ChosenTeam string `json:"chosen_team,omitempty"`

	// Members are the tenants and groups that the configuration lists for a team.
	Members []string `json:"members,omitempty"`
	// Position is a team's place in the configuration, from 1. Of two teams that list a user's groups, the first wins.
	Position int `json:"position,omitempty"`

	Overrides []Override `json:"overrides,omitempty"` // no two have a field in common
}

// HasNoQuota reports whether nobody has set a quota for the tenant, and it does not follow the defaults either.
func (t Tenant) HasNoQuota() bool {
	limits := t.LimitGPUs + float64(t.LimitCPUMilli+t.LimitMemMiB) + float64(t.MaxWaiting+t.MaxRunning+len(t.LimitModels))
	return t.Source == "" && t.Name != ModelsTenant && limits+t.GuaranteeGPUs+t.Weight == 0
}

// TenantSource says where a tenant's quotas come from. It is empty for those set through the API.
type TenantSource string

// The sources of quotas.
const (
	FromConfig   TenantSource = "config"   // its entry in the configuration, which the API cannot change
	FromGroup    TenantSource = "group"    // the configuration's entry for one of its Groups, which the API cannot change either
	FromDefaults TenantSource = "defaults" // the defaults, whose changes it follows
	FromServer   TenantSource = "server"   // an internal tenant created by the server; the defaults do not apply
	FromAdmin    TenantSource = "admin"    // only of the defaults: they were set through the API, not in the file
)

// IsInFile reports whether the quotas come from an entry of the configuration file, so that only the file can change them.
func (s TenantSource) IsInFile() bool { return s == FromConfig || s == FromGroup }

// GroupPrefix marks a name in the configuration as that of a Unix group.
const GroupPrefix = "@"

// IsGroup reports whether a name in the configuration stands for each member of a Unix group.
func IsGroup(name string) bool { return strings.HasPrefix(name, GroupPrefix) }

// TenantDefaultsName is the name of the configuration's entry that holds the defaults for new tenants.
const TenantDefaultsName = "*"

// AnyModel stands for all GPU models. As a key of Tenant.LimitModels, it can forbid GPUs.
const AnyModel = "*"

// MatchesModel reports whether a name stands for the GPU model with this key: it is the key or its family, in any
// letter case. "H100" stands for H100-80GB and for its MIG layouts, but "A10" does not stand for A100-40GB.
func MatchesModel(name, key string) bool {
	if name == AnyModel {
		return true
	}
	name = strings.ReplaceAll(name, "_", "-")
	return len(key) >= len(name) && strings.EqualFold(key[:len(name)], name) && (len(key) == len(name) || key[len(name)] == '-')
}
