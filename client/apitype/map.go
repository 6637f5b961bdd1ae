package apitype

// Map lists all GPUs and their slices, compactly enough for 10,000 GPUs. Pools, tenants, models and
// hosts are listed once, and referred to by their index, from 0. To keep it current, follow the event
// stream from Seq.
type Map struct {
	Seq     uint64     `json:"seq" doc:"Event sequence number: the map includes all events up to it, and possibly later ones"`
	Pools   []string   `json:"pools" nullable:"false"`
	Tenants []string   `json:"tenants" nullable:"false" doc:"Tenants with allocations that the caller may see"`
	Models  []MapModel `json:"models" nullable:"false"`
	Hosts   []MapHost  `json:"hosts" nullable:"false" doc:"Indexed by host number"`
	GPUs    []MapGPU   `json:"gpus" nullable:"false" doc:"Indexed by GPU number"`
}

// MapModel is a GPU model in a [Map].
type MapModel struct {
	Name      string       `json:"name" example:"H100-80GB"`
	Units     int          `json:"units" doc:"MIG memory slices of the GPU; 0 without MIG"`
	MemoryMiB int64        `json:"memory_mib"`
	Profiles  []MapProfile `json:"profiles" nullable:"false"`
}

// MapProfile is a MIG profile of a model.
type MapProfile struct {
	Name  string `json:"name" example:"1g.10gb"`
	Units int    `json:"units" doc:"Memory slices that the profile occupies"`
}

// MapHost is a host in a [Map]. Pool is an index into Map.Pools.
type MapHost struct {
	Name string `json:"name"`
	Pool int    `json:"pool"`
	Up   bool   `json:"up"`
}

// MapGPU is a GPU in a [Map]. Host and Model are indexes into Map.Hosts and Map.Models.
type MapGPU struct {
	Host   int       `json:"host" doc:"Host number; -1 if this GPU was removed"`
	Model  int       `json:"model"`
	Health string    `json:"health,omitempty" doc:"suspect, cordoned, draining, drained, broken or unreachable; absent when it is ok"`
	Slices [][]int64 `json:"slices" nullable:"false" doc:"One array per slice: task (0 = another tenant's), epoch, member, tenant (-1 = another), mode (0 whole, 1 mig, 2 shared), first memory slice, memory slices, thousandths of the GPU's compute, utilisation in percent (-1 = unknown)"`

	State string `json:"state,omitempty" enum:"free,kept,allocated,lent,reclaimable,unusable" doc:"Kept is empty, but not free for every task. Lent is borrowed from the models' floor"`
	Kept  *Kept  `json:"kept,omitempty" doc:"What it is kept for; also while models use it within their floor, or have lent it"`

	Reclaimable bool `json:"reclaimable,omitempty" doc:"Models use it above their floor, until any task wants it"`
}

// MapSlice is one element of [MapGPU.Slices], with named fields.
type MapSlice struct {
	Task         uint64 // 0 for another tenant's task
	Epoch        uint32 // identifies the task's attempt
	Member       int    // rank in the gang
	Tenant       int    // index into Map.Tenants; -1 for another tenant
	Mode         string // whole, mig or shared
	Start, Units int    // the first MIG memory slice, and how many it occupies
	Milli, Use   int    // compute in thousandths of the GPU, and utilisation in percent (-1 if unknown)
}

// Numbers encodes the slice as an element of [MapGPU.Slices].
func (s MapSlice) Numbers() []int64 {
	mode := map[string]int64{"mig": 1, "shared": 2}[s.Mode] // "whole" is 0
	return []int64{int64(s.Task), int64(s.Epoch), int64(s.Member), int64(s.Tenant), mode, int64(s.Start), int64(s.Units), int64(s.Milli), int64(s.Use)}
}
