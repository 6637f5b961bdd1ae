package apitype

// SlurmSite holds the pools, node types and aliases that sbatch, srun and salloc use to translate a job into a
// task.
type SlurmSite struct {
	Partitions  []SlurmAlias `json:"partitions,omitempty" doc:"slurm.partitions of the configuration"`
	GPUTypes    []SlurmAlias `json:"gpu_types,omitempty" doc:"slurm.gpu_types of the configuration"`
	Constraints []SlurmAlias `json:"constraints,omitempty" doc:"slurm.constraints of the configuration"`
	Pools       []string     `json:"pools" nullable:"false" doc:"Names of the pools; the first is the default"`
	Nodes       []NodeType   `json:"nodes,omitempty"`
	SharedHome  bool         `json:"shared_home,omitempty" doc:"Tasks run on hosts that share their users and home directories"`

	Tenant string `json:"tenant,omitempty" doc:"The tenant that the caller's jobs are charged to; absent if the caller must name one"`
	Team   string `json:"team,omitempty" doc:"That tenant's team, which is their default account"`
}

// SlurmAlias maps names from another Slurm site to a pool or a GPU model.
type SlurmAlias struct {
	Names []string `json:"names" yaml:"names" nullable:"false" doc:"Name patterns, with * and ?."`
	Pool  string   `json:"pool,omitempty" yaml:"pool,omitempty" doc:"Pool for jobs with such a name. Empty: the name selects none."`
	Model string   `json:"model,omitempty" yaml:"model,omitempty" doc:"Kind of GPU for them, such as H100-80GB, H100 or 4090. Empty: any."`
}

// NodeType groups the hosts of a pool that have the same number of GPUs of one model.
type NodeType struct {
	Pool         string   `json:"pool"`
	Hosts        []string `json:"hosts" nullable:"false"`
	Model        string   `json:"model,omitempty" doc:"Absent for hosts without GPUs"`
	Architecture string   `json:"architecture,omitempty" example:"Hopper"`
	GPUs         int      `json:"gpus"`
	GPUMemoryMiB int64    `json:"gpu_memory_mib,omitempty"`
	CPUs         int      `json:"cpus" doc:"CPU cores that go with these GPUs on each of the hosts"`
	HostCPUs     int      `json:"host_cpus,omitempty" doc:"Most CPU cores that a task can have there; more than cpus if the hosts have other GPUs too"`
	MemoryMiB    int64    `json:"memory_mib" doc:"Host memory of the smallest of the hosts"`
	Default      bool     `json:"default,omitempty" doc:"Its model is the pool's default_kind"`
}
