package apitype

import "time"

// TeamPrefix begins the name of a team wherever a tenant could be meant too, as in team/vision. No tenant's name has a slash.
const TeamPrefix = "team/"

// TenantSpec is the request to set a tenant's or a team's quotas and fair-share weight.
type TenantSpec struct {
	LimitGPUs  float64 `json:"limit_gpus,omitempty" minimum:"0" doc:"Quota limit: most GPUs held at once; 0 = no limit"`
	Guarantee  float64 `json:"guarantee_gpus,omitempty" minimum:"0" doc:"Guaranteed quota in GPUs: lent to others while unused, and reclaimed by preemption"`
	MaxWaiting int     `json:"max_waiting,omitempty" minimum:"0" doc:"Most queued tasks; 0 = no limit"`
	MaxRunning int     `json:"max_running,omitempty" minimum:"0" doc:"Most tasks that hold resources at once; 0 = no limit"`
	Weight     float64 `json:"weight,omitempty" minimum:"0" doc:"Fair-share weight; default: 1"`

	ZeroGuarantee *bool `json:"zero_guarantee,omitempty" doc:"For the tenant models: a guarantee of 0 is meant, and turns the default floor off. If absent, the current choice is kept"`

	Limits *Resources `json:"limits,omitempty" doc:"Quota limits on other resources. A value of 0 means no limit, except for a GPU model, where it forbids that model. If absent, the current limits are kept"`

	Team   *string    `json:"team,omitempty" maxLength:"128" doc:"The team that a tenant joins, such as vision; empty for none. If absent, its team is kept"`
	Until  *time.Time `json:"until,omitempty" format:"instant" doc:"When the changed settings return to what they were. Such a change also applies to an entry of the configuration file, and its end stops no task"`
	Fields string     `json:"fields,omitempty" maxLength:"256" example:"limit_gpus,weight" doc:"The only settings to change, separated by commas: limit_gpus, guarantee_gpus, max_waiting, max_running, weight, gpu_models, cpus, memory_mib or team. Default: those that differ from the settings in force"`

	Default bool `json:"default,omitempty" doc:"End all temporary settings, and drop the quotas and weight that were set through the API, so that a tenant follows the defaults; no other field may be set"`

	Expected *Expected `json:"expected,omitempty" doc:"The values that the client saw of the fields that it changes, by their keys in a tenant; a name of null means that it must not exist. If one differs now, the answer is 409, and nothing changes"`
}

// Resources are the amounts that a tenant's quota can limit, besides its total of GPUs.
type Resources struct {
	Models    map[string]float64 `json:"gpu_models,omitempty" maxProperties:"64" doc:"GPUs by model or family, such as H100"`
	CPUs      float64            `json:"cpus,omitempty" minimum:"0" maximum:"100000000"`
	MemoryMiB int64              `json:"memory_mib,omitempty" minimum:"0" doc:"Host memory"`
}

// Tenant is the quotas in force and the usage of a tenant, or of a team, whose name has [TeamPrefix].
type Tenant struct {
	Name       string  `json:"name"`
	LimitGPUs  float64 `json:"limit_gpus" doc:"Quota limit in GPUs; 0 = no limit"`
	Guarantee  float64 `json:"guarantee_gpus" doc:"Guaranteed quota in GPUs"`
	MaxWaiting int     `json:"max_waiting" doc:"0 = no limit"`
	MaxRunning int     `json:"max_running" doc:"0 = no limit"`
	Weight     float64 `json:"weight"`
	Tokens     int     `json:"tokens" doc:"Number of API tokens"`
	HeldGPUs   float64 `json:"held_gpus"`
	Waiting    int     `json:"waiting"`
	Running    int     `json:"running" doc:"Tasks that hold resources"`

	Limits     *Resources `json:"limits,omitempty" doc:"Further quota limits, if it has any"`
	Held       *Resources `json:"held,omitempty" doc:"The tenant's current allocation of the resources covered by limits"`
	FloorGPUs  int        `json:"floor_gpus,omitempty" doc:"For the tenant models: the GPUs that are kept from other tasks"`
	Configured bool       `json:"configured,omitempty" doc:"It or its group is defined in the server's configuration file, so it cannot be changed through the API"`
	Problem    string     `json:"problem,omitempty" doc:"Why its entry in the configuration file was refused; it keeps its earlier quotas"`
	Warning    string     `json:"warning,omitempty" doc:"Whom the quotas hurt, what they will not do, and names that the server does not know, one per line; only in the response to an update"`

	Affects      string `json:"affects,omitempty" doc:"Those lines of warning that say whom the update makes worse off"`
	FloorProblem string `json:"floor_problem,omitempty" doc:"For the tenant models: why jobs can take GPUs that the models need, and the remedy"`

	Owner           string `json:"owner,omitempty" doc:"The Unix user or group that it belongs to, as 'uid 1001' or 'gid 1001'; only for callers who see all tenants"`
	NamesakeProblem string `json:"namesake_problem,omitempty" doc:"Why the Unix user or group of its name is refused, and the remedy; only for callers who see all tenants"`

	SharedAccount string `json:"shared_account,omitempty" doc:"process.default_user, if its tasks share that user with other tenants'; only for callers who see all tenants"`

	Team        string `json:"team,omitempty" doc:"The tenant's team, such as vision. The team's limits hold for it too, and the team has its guaranteed quota"`
	TeamProblem string `json:"team_problem,omitempty" doc:"Why it is not in the team that the configuration has for it, and the remedy; only for callers who see all tenants"`

	Until *time.Time  `json:"until,omitempty" doc:"When the next of its temporary settings ends"`
	Then  *TenantSpec `json:"then,omitempty" doc:"Its settings from that time on. They have an until of their own if others end later"`

	ReducedGuarantee *float64 `json:"reduced_guarantee_gpus,omitempty" doc:"The guaranteed quota in force, if it is less than guarantee_gpus because all guarantees together exceed the GPUs in service"`
}
