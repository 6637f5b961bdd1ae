package apitype

import "time"

// Host is a machine or a Kubernetes node, with its total and free resources.
type Host struct {
	Name          string            `json:"name"`
	Driver        string            `json:"driver" doc:"Driver that manages it"`
	Pool          string            `json:"pool"`
	Up            bool              `json:"up"`
	CPUs          float64           `json:"cpus"`
	FreeCPUs      float64           `json:"free_cpus"`
	MemoryMiB     int64             `json:"memory_mib"`
	FreeMemoryMiB int64             `json:"free_memory_mib"`
	GPUs          []int             `json:"gpus" nullable:"false" doc:"Numbers of its GPUs"`
	FreeGPUs      int               `json:"free_gpus" doc:"Schedulable GPUs that are neither allocated nor kept"`
	KeptGPUs      int               `json:"kept_gpus,omitempty" doc:"Empty GPUs that are now kept for models, a booking or a queued task"`
	Labels        map[string]string `json:"labels,omitempty"`
}

// GPU is one device and its slices. A tenant sees that other tenants' slices are allocated, but not to
// which tasks.
//
// A slice is one allocation: the whole GPU, a MIG instance, or a share under MPS or time-slicing. Holders lists the
// slices with their tasks. Units is the number of MIG memory slices, and Taken lists the occupied ones: an H100 with
// one 3g.40gb instance at its start has Units 8 and Taken [0 1 2 3].
//
// An operator and the driver (gpupool's backend for the hardware, such as nvidia or kubernetes) can each take a GPU out
// of service. The fields Operator and Driver record those decisions, and Mend is the command that repairs the GPU.
type GPU struct {
	GPU    int    `json:"gpu" doc:"Number in this installation"`
	ID     string `json:"id" doc:"UUID"`
	Model  string `json:"model" example:"H100-80GB"`
	Host   string `json:"host"`
	Pool   string `json:"pool"`
	Health string `json:"health" enum:"ok,suspect,cordoned,draining,drained,broken,unreachable" doc:"Only a GPU that is ok gets new tasks; the tasks of a draining GPU are requeued"`
	Why    string `json:"why,omitempty" doc:"Reason for a health other than ok"`
	Mode   string `json:"mode" enum:"free,whole,mig,shared"`

	State string `json:"state,omitempty" enum:"free,kept,allocated,lent,reclaimable,unusable" doc:"Kept is empty, but not free for every task. Lent is borrowed from the models' floor"`
	Kept  *Kept  `json:"kept,omitempty" doc:"What it is kept for; also while models use it within their floor, or have lent it"`

	Reclaimable bool `json:"reclaimable,omitempty" doc:"Models use it above their floor, until any task wants it"`

	Units     int       `json:"units" doc:"Number of MIG memory slices of the GPU; 0 without MIG"`
	Taken     []int     `json:"taken" nullable:"false" doc:"Indices of the allocated MIG memory slices; all of them if the whole GPU is allocated"`
	Milli     int       `json:"milli" doc:"Thousandths of its compute that are held"`
	MemoryMiB int64     `json:"memory_mib"`
	Holders   []Holding `json:"holders" nullable:"false"`

	Capabilities GPUCapabilities `json:"capabilities"`
	Replica      bool            `json:"replica,omitempty" doc:"It is one of several time-sliced replicas of a physical GPU, as a Kubernetes device plugin offers them"`

	HealthBy    string     `json:"health_by,omitempty" doc:"Operator or driver that set the health; absent if gpupool did, or if it is ok" example:"driver nvidia"`
	HealthSince *time.Time `json:"health_since,omitempty"`
	Operator    *Verdict   `json:"operator,omitempty" doc:"Cordon or drain by an operator; only an operator lifts it"`
	Driver      *Verdict   `json:"driver,omitempty" doc:"Cordon or drain by the driver; only the driver lifts it, unless it is a precaution"`
	Mend        string     `json:"mend,omitempty" doc:"Command that fixes it once it is empty; it then returns to service automatically" example:"nvidia-smi --gpu-reset -i 3"`
	Faults      int        `json:"faults,omitempty" doc:"Application errors (XIDs) that the hardware reported"`
	LastFault   *GPUFault  `json:"last_fault,omitempty"`
	Warning     string     `json:"warning,omitempty" doc:"The precaution that an operator has overruled"`
}

// Kept says what a GPU is kept for.
type Kept struct {
	For      string     `json:"for" enum:"models,booking,task,parked,reserve"`
	Text     string     `json:"text" doc:"The same in words, with the names that the caller may see" example:"models (chat, coder)"`
	Until    *time.Time `json:"until,omitempty" doc:"The end of the booking, the expected start of the task, the end of the parked task's claim, or the end of the floor unless its models get requests"`
	Lendable bool       `json:"lendable,omitempty" doc:"Tasks that agreed to be preempted may borrow it now"`

	From *time.Time `json:"from,omitempty" doc:"The start of a booking that has not begun. Tasks that end by then may use the GPU"`
}

// GPUCapabilities lists the features of a GPU, as its driver has probed them.
type GPUCapabilities struct {
	MIGMode      string     `json:"mig_mode" enum:"on,off,none" doc:"Current MIG mode; none if the GPU has no MIG"`
	MIGInstances []string   `json:"mig_instances,omitempty" doc:"Profiles of the existing instances, if the GPU is limited to those"`
	MIGChange    Capability `json:"mig_change" doc:"gpupool can turn MIG on and off as tasks need it"`
	Whole        Capability `json:"whole" doc:"It serves a request for a whole GPU; if it is fixed in MIG mode, with its largest instance"`
	MultiGPU     Capability `json:"multi_gpu" doc:"It can be one of several GPUs of a task"`
	MPS          Capability `json:"mps" doc:"Shares of it are limited by MPS instead of time-sliced"`
	Checkpoint   Capability `json:"checkpoint" doc:"Its tasks can be parked"`
	MemoryQuery  Capability `json:"memory_query" doc:"The driver reports its memory"`
	ProcessQuery Capability `json:"process_query" doc:"The driver reports its processes"`
	Utilization  Capability `json:"utilization" doc:"The driver reports its compute utilization, by which idle tasks are found"`
	NVLink       Capability `json:"nvlink" doc:"It has NVLink peers"`
	NVLinkPeers  []int      `json:"nvlink_peers,omitempty" doc:"Numbers of the other GPUs in its NVLink domain"`
}

// Capability says whether a GPU has a feature, and if not, why.
type Capability struct {
	Available bool   `json:"available"`
	Why       string `json:"why,omitempty" doc:"Why it is not available"`
}

// Verdict records who took a GPU out of service, when and why. Do is the action: cordon, drain or broken.
type Verdict struct {
	Do  string    `json:"do" enum:"cordon,drain,broken"`
	Why string    `json:"why,omitempty"`
	By  string    `json:"by"`
	At  time.Time `json:"at"`

	Precaution bool `json:"precaution,omitempty" doc:"Only another GPU's fault caused it, so uncordon lifts it until the next such fault"`
}

// GPUFault is an application error that the hardware reported, such as an XID.
type GPUFault struct {
	At   time.Time `json:"at"`
	GPU  int       `json:"gpu"`
	Task uint64    `json:"task,omitempty" doc:"Absent when it is not known, or belongs to another tenant"`
	Code string    `json:"code" example:"XID 31"`
	What string    `json:"what,omitempty" example:"GPU memory page fault"`
}

// GPUReason is the body of a request to cordon, drain or uncordon a GPU.
type GPUReason struct {
	Reason string `json:"reason,omitempty" maxLength:"512" doc:"Shown with the GPU, and to the owners of its tasks" example:"new cable"`
}

// GPUNames is the body of a request to cordon, drain or uncordon several GPUs.
type GPUNames struct {
	GPUs []string `json:"gpus" nullable:"false" minItems:"1" maxItems:"100000" doc:"Numbers or UUIDs"`

	Reason string `json:"reason,omitempty" maxLength:"512" doc:"Shown with the GPUs, and to the owners of their tasks" example:"new cable"`
}

// Uncordoned is the response to such a request.
type Uncordoned struct {
	GPUs    []GPU    `json:"gpus" nullable:"false" doc:"The new state of each GPU that was not refused"`
	Refused []string `json:"refused,omitempty" doc:"Why each of the others was"`
}

// Holding is a slice of a GPU and the task that holds it.
type Holding struct {
	Task   uint64 `json:"task,omitempty" doc:"Absent when it belongs to another tenant"`
	Tenant string `json:"tenant,omitempty" doc:"Another tenant is named only to local users of the server's machine, and only if it is one of them or the tenant models"`
	Name   string `json:"name,omitempty"`
	Phase  string `json:"phase"`
	Slice  Slice  `json:"slice"`

	Started   *time.Time `json:"started,omitempty" doc:"Start of the task's latest run. Another tenant's times are shown only to local users, unless queue.private is set"`
	RunsUntil *time.Time `json:"runs_until,omitempty" doc:"When the task reaches its time limit"`
	IdleSince *time.Time `json:"idle_since,omitempty" doc:"Since when the task has not used its GPUs"`

	Interruption *Interruption `json:"interruption,omitempty" doc:"The booking that preempts the task unless it ends sooner"`
}

// HealthUnreachable is the health of a GPU whose host does not report.
const HealthUnreachable = "unreachable"
