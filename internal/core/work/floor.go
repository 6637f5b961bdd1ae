package work

import "time"

// ModelsTenant owns the model workers: the tasks that run inference engines. WorkerLabel marks them.
const (
	ModelsTenant = "models"
	WorkerLabel  = "worker"
)

// IsModelWorker reports whether the task runs inference engines for the model endpoint.
func (s *Spec) IsModelWorker() bool { return s.Tenant == ModelsTenant && s.Labels[WorkerLabel] != "" }

// FloorQuiet is how long models must have had no request before a task takes GPUs of their floor. It outlasts reading an
// answer and typing the next message.
const FloorQuiet = 3 * time.Minute

// RequeueLabel is "1" on a job that was submitted with sbatch --requeue, and "0" with --no-requeue.
const RequeueLabel = "slurm.requeue"

// AskedForRequeue reports whether a job was submitted with sbatch --requeue. Slurm's default does not count as consent.
func (s *Spec) AskedForRequeue() bool { return s.Labels[RequeueLabel] == "1" }

// ForbidsRequeue reports whether a job was submitted with sbatch --no-requeue, so that its script must run at most once.
func (s *Spec) ForbidsRequeue() bool { return s.Labels[RequeueLabel] == "0" }

// RequeueAnnotation is "true" or "false" on a pod, which sets Elastic.Requeue.
const RequeueAnnotation = "gpupool.dev/requeue"

// RequeueChoice returns what a task's user said about being requeued, and whether they said anything.
func (s *Spec) RequeueChoice() (agreed, said bool) {
	if s.Requeue != nil {
		return *s.Requeue, true
	}
	label, said := s.Labels[RequeueLabel]
	return label == "1", said
}

// Floor is what the models of a pool need. The scheduler keeps that many GPUs from other tasks.
type Floor struct {
	GPUs    int     `json:"gpus,omitempty"`    // regularly needed; a guaranteed quota takes its place
	Needed  int     `json:"needed,omitempty"`  // recently needed; the rest of the floor may be lent
	Request Request `json:"request"`           // of the largest worker, which decides what GPUs are of use
	Busy    bool    `json:"busy,omitempty"`    // the models have not been idle for a while
	InUse   bool    `json:"in_use,omitempty"`  // a worker has had a request within FloorQuiet
	UsedAt  Time    `json:"used_at,omitempty"` // the hour in which a model was last used

	Models []string `json:"models,omitempty"` // those that it is kept for
	Until  Time     `json:"until,omitempty"`  // when it ends unless they get requests; 0 if it has no end

	PinnedGPUs    int      `json:"pinned_gpus,omitempty"` // needed by pinned models, and never given up
	PinnedWorkers []TaskID `json:"pinned_workers,omitempty"`
	// LeftoverWorkers were started for a model that has gone. They may be wider than the floor, and then do not widen it.
	LeftoverWorkers []TaskID `json:"leftover_workers,omitempty"`
	EmptyWorkers    []TaskID `json:"empty_workers,omitempty"` // have no engines, so they are given up first

	// Unpins has the arguments of gpupool models set that unpin each pinned model, for those that all tenants may know of.
	Unpins []string `json:"unpins,omitempty"`

	// BesidePinsGPUs is the fewest with which each of Models has room beside the pinned ones; 0 if none is pinned.
	BesidePinsGPUs int `json:"beside_pins_gpus,omitempty"`

	// ReplacedWorkers are drained, cordoned or missing. They have passed their places in the floor on to successors.
	ReplacedWorkers []TaskID `json:"replaced_workers,omitempty"`
	// LeavingWorkers will return their GPUs, so they have a place in the floor only if no other worker needs it.
	LeavingWorkers []TaskID `json:"leaving_workers,omitempty"`
	// SuccessorGPUs are kept beyond the floor, for a worker that must run before its predecessor can leave.
	SuccessorGPUs int `json:"successor_gpus,omitempty"`
	// HadMilli is what the workers held and have not given up. They may preempt borrowers to regain that much of the floor.
	HadMilli int `json:"had_milli,omitempty"`
	// MovesEnd says for each task that waits for models to move off its GPUs by when they will have.
	MovesEnd map[TaskID]Time `json:"moves_end,omitempty"`
	// Handover is the replacement of a worker of an earlier release, while one is under way.
	Handover *Handover `json:"handover,omitempty"`
}

// Handover gives a queued model worker the GPUs of another once that has ended, ahead of all other tasks.
type Handover struct {
	From TaskID `json:"from"`
	To   TaskID `json:"to,omitempty"` // 0 until it has been submitted

	// The rest lets the model endpoint continue after a restart.
	Class   string         `json:"class"`              // of To
	InPlace bool           `json:"in_place,omitempty"` // From takes no new requests, although its models have not moved
	Engines []HandedEngine `json:"engines,omitempty"`  // those of From that must start again
}

// HandedEngine is an engine of a worker that is replaced in place. The next one gets the same caches, so that the same
// models fit together.
type HandedEngine struct {
	Model      string `json:"model"`
	KVMiB      int64  `json:"kv_mib,omitempty"`
	OffloadMiB int64  `json:"offload_mib,omitempty"`
}

// Reclaim is a queued task that would start if model workers left.
type Reclaim struct {
	Task    TaskID
	Workers []TaskID // and the tasks in its way that are ending anyway
	Spare   bool     // all of those workers are above the floor
	By      Time     // when a guarantee or a booking preempts them; 0 if none does
}

// JobsInTheWay is why a queued model worker has no GPUs, as far as other tasks are the cause. It names none of them, so
// any client may see it.
type JobsInTheWay struct {
	Blocked  bool
	Until    Time // when the worker gets its GPUs; 0 if that is unknown
	Preempts bool // Until is when a job that is protected now will have been preempted
	Booked   bool // Until is when a booking ends

	// With a guaranteed quota of AdvisedGPUs, it would get them by GuaranteeBy. Both are 0 if that would be no sooner.
	AdvisedGPUs int
	GuaranteeBy Time
}

// EndsBy reports whether no job is in the way, or none will be at some time.
func (j JobsInTheWay) EndsBy(at Time) bool { return !j.Blocked || j.Until != 0 && j.Until <= at }

// String completes the sentence "It has no GPU, because".
func (j JobsInTheWay) String() string {
	switch {
	case j.Until == 0:
		return "jobs that cannot be preempted for it are in the way, and their end is unknown"
	case j.Booked:
		return "the GPUs are booked for jobs until " + j.Until.Text()
	case j.Preempts:
		return "a job is in the way until " + j.Until.Text() + ", when its minimum run time and grace period end"
	}
	return "jobs that cannot be preempted for it are in the way until about " + j.Until.Text()
}

// SpareMemory is the GPU memory that a model worker could give to a job without ending an engine.
type SpareMemory struct {
	MiB     int64 // Without this much, all its models still run and swap as before.
	IdleMiB int64 // Without this much, each of its present engines can still be awake. It is 0 while the worker is in use.
}

// HostGPUs counts the GPUs of a host that are in service, and within the models' quota limit.
type HostGPUs struct {
	Host      string
	ForModels int // free, lent from the floor, or held by model workers
	WithJobs  int // held by other tasks
}
