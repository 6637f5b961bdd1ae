package query

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
)

// ServedModels lists the stored model definitions by name. Each is returned as the journaled fact that set it.
func (r Reader) ServedModels() []engine.ModelDefinitionSet {
	st := r.lock()
	defer st.Unlock()
	return st.ModelDefinitions()
}

// CheckFeasible fails if a spec could not run even in an empty pool.
func (r Reader) CheckFeasible(spec *work.Spec) error {
	st := r.lock()
	defer st.Unlock()
	return st.CheckFeasible(spec)
}

// Capacity returns a pool's total GPUs and CPUs in thousandths, and its host memory.
func (r Reader) Capacity(pool string) (gpuMilli int, cpuMilli, memMiB int64) {
	st := r.lock()
	defer st.Unlock()
	return st.Cluster().Capacity(pool)
}

// CandidateModels lists the GPU models of a pool that can satisfy a request.
func (r Reader) CandidateModels(pool string, request work.Request) (models []gpu.Model) {
	st := r.lock()
	defer st.Unlock()
	for _, n := range st.Cluster().CandidateModels(pool, request) {
		models = append(models, st.Cluster().Models()[n].Model)
	}
	return models
}

// FleetFingerprint returns a fingerprint that changes when a pool gains or loses a GPU model.
func (r Reader) FleetFingerprint() (fingerprint string) {
	st := r.lock()
	defer st.Unlock()
	for _, p := range st.Pools() {
		// List the models that can provide a whole GPU, and those that can provide a fraction of one.
		fingerprint += fmt.Sprint(p.Name, st.Cluster().CandidateModels(p.Name, work.Request{GPUs: 1}),
			st.Cluster().CandidateModels(p.Name, work.Request{Milli: 1}))
	}
	return fingerprint
}

// RecentTasks returns a tenant's tasks among the newest n of all tenants, newest first.
func (r Reader) RecentTasks(tenant string, n int) (tasks []TaskStatus) {
	st := r.lock()
	defer st.Unlock()
	for t := range st.TasksBefore(st.LastTask() + 1) {
		if n == 0 {
			break
		}
		n--
		if t.Tenant() == tenant {
			tasks = append(tasks, statusOf(t))
		}
	}
	return tasks
}

// Worker describes a task that holds GPUs and runs inference engines on them. Part is its allocation, or the zero value
// if it has none.
type Worker struct {
	TaskStatus
	Reason work.Reason
	Ended  work.Time
	Part   site.Part
	GPU    gpu.Model

	StartFailure string // why it is queued again, if its allocation failed
}

// Workers returns the listed tasks, except those that are no longer retained.
func (r Reader) Workers(ids []work.TaskID) (workers []Worker) {
	st := r.lock()
	defer st.Unlock()
	for _, id := range ids {
		t := st.Task(id)
		if t == nil {
			continue
		}
		w := Worker{TaskStatus: statusOf(t), Reason: t.Reason, Ended: t.Ended}
		if t.IsQueued() {
			w.Reason = st.StateReason(t)
			if t.AllocFailures > 0 {
				w.StartFailure = t.Reason.Msg
			}
		}
		if l := t.Lease(); l != nil && len(l.Parts) > 0 {
			w.Part = st.sitePart(t, l.Parts[0])
		}
		for _, s := range w.Part.Slices {
			w.GPU = st.Cluster().Geometry(s.GPU).Model
		}
		workers = append(workers, w)
	}
	return workers
}
