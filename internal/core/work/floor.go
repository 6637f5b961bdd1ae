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
	EmptyWorkers  []TaskID `json:"empty_workers,omitempty"` // have no engines, so they are given up first
}

// SpareMemory is the GPU memory that a model worker could give to a job without ending an engine.
type SpareMemory struct {
	MiB     int64 // Without this much, all its models still run and swap as before.
	IdleMiB int64 // Without this much, each of its present engines can still be awake. It is 0 while the worker is in use.
}
