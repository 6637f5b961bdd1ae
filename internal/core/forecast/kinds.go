package forecast

import "github.com/gpupool/gpupool/internal/core/work"

// key identifies a kind of task: a group with similar run times. The fields that its Basis ignores are zero.
type key struct {
	Basis   Basis  `json:"basis"`
	Tenant  string `json:"tenant,omitempty"`
	Name    string `json:"name,omitempty"`    // see namePattern
	Command uint32 `json:"command,omitempty"` // see HashCommand
	Model   string `json:"model,omitempty"`
	Shape   shape  `json:"shape,omitzero"`
}

// shape is the part of a request that distinguishes kinds of tasks.
type shape struct {
	GPUs    int    `json:"gpus,omitempty"`
	Profile string `json:"profile,omitempty"`
	Milli   int    `json:"milli,omitempty"` // rounded up to a hundredth of a GPU
	MiB     int64  `json:"gpu_memory_mib,omitempty"`
	Members int    `json:"members,omitempty"`   // only for gangs
	CPU     int64  `json:"cpu_milli,omitempty"` // only for tasks without a GPU
}

func shapeOf(r *work.Request) shape {
	s := shape{GPUs: r.GPUs, Profile: sanitize(r.Profile), Milli: r.Milli, MiB: r.GPUMemMiB}
	if r.Milli > 0 {
		s.Milli = (min(r.Milli, 999) + 9) / 10 * 10
	}
	if r.MemberCount() > 1 {
		s.Members = r.MemberCount()
	}
	if r.GPUs == 0 && !r.IsFractional() {
		s.CPU = r.CPUMilli
	}
	return s
}

// levels is the number of kinds that a task belongs to. They range from the tenant's tasks with the same name,
// command, model and request (level 0) to all tasks of all tenants (level 5).
const levels = 6

// features holds the normalised features of a task, from which its keys are built.
type features struct {
	tenant, name, model string
	command             uint32
	shape               shape
}

func featuresOf(j *Job) features {
	return features{sanitize(j.Tenant), namePattern(j.Name), sanitize(j.Model), j.Command, shapeOf(&j.Request)}
}

// keyAt returns the key at level i, where 0 is the most specific. If the task lacks a feature of that level, it
// returns the key of the next one.
func (f *features) keyAt(i int) key {
	switch {
	case i == 0 && f.model != "":
		return key{TenantTaskModel, f.tenant, f.name, f.command, f.model, f.shape}
	case i <= 1 && (f.name != "" || f.command != 0):
		return key{TenantTask, f.tenant, f.name, f.command, "", f.shape}
	case i <= 2:
		return key{Basis: TenantRequest, Tenant: f.tenant, Shape: f.shape}
	case i == 3:
		return key{Basis: TenantAll, Tenant: f.tenant}
	case i == 4:
		return key{Basis: GlobalRequest, Shape: f.shape}
	}
	return key{Basis: GlobalAll}
}

// ratiosKey returns the key of the statistics on the ratio of actual run times to the tenant's own estimates.
func (f *features) ratiosKey() key { return key{Basis: Estimate, Tenant: f.tenant} }
