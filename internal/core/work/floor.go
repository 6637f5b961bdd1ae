package work

// ModelsTenant owns the model workers: the tasks that run inference engines. WorkerLabel marks them.
const (
	ModelsTenant = "models"
	WorkerLabel  = "worker"
)

// IsModelWorker reports whether the task runs inference engines for the model endpoint.
func (s *Spec) IsModelWorker() bool { return s.Tenant == ModelsTenant && s.Labels[WorkerLabel] != "" }

// Floor is what the models of a pool need. The scheduler keeps that many GPUs from other tasks.
type Floor struct {
	GPUs    int     `json:"gpus,omitempty"`    // regularly needed; a guaranteed quota takes its place
	Needed  int     `json:"needed,omitempty"`  // recently needed; the rest of the floor may be lent
	Request Request `json:"request"`           // of the largest worker, which decides what GPUs are of use
	Busy    bool    `json:"busy,omitempty"`    // the models have not been idle for a while
	UsedAt  Time    `json:"used_at,omitempty"` // the hour in which a model was last used

	PinnedGPUs    int      `json:"pinned_gpus,omitempty"` // needed by pinned models, and never given up
	PinnedWorkers []TaskID `json:"pinned_workers,omitempty"`
	EmptyWorkers  []TaskID `json:"empty_workers,omitempty"` // have no engines, so they are given up first
}
