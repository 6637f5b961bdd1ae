package query

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/sizing"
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

// Kinds lists the keys by which a request can name a pool's GPUs.
func (r Reader) Kinds(pool string) []string {
	st := r.lock()
	defer st.Unlock()
	return st.Cluster().Kinds(pool)
}

// CandidateModels lists the GPU models of a pool that can satisfy a request, on the hosts that it names.
func (r Reader) CandidateModels(pool string, request work.Request) (models []gpu.Model) {
	st := r.lock()
	defer st.Unlock()
	for _, n := range st.Cluster().CandidateModels(pool, request) {
		onNamedHost := func(h *placement.Host) bool {
			return slices.Contains(request.Hosts, h.Info.Name) && slices.ContainsFunc(h.GPUs, func(g int) bool { return st.Cluster().ModelOf(g) == n })
		}
		if request.Hosts == nil || slices.ContainsFunc(st.Cluster().Hosts, onNamedHost) {
			models = append(models, st.Cluster().Models()[n].Model)
		}
	}
	return models
}

// FleetFingerprint returns a fingerprint that changes when a pool gains or loses a GPU model, or when
// LargestHost changes.
func (r Reader) FleetFingerprint() (fingerprint string) {
	st := r.lock()
	defer st.Unlock()
	for _, p := range st.Pools() {
		// List the models that can provide a whole GPU, and those that can provide a fraction of one.
		fingerprint += fmt.Sprint(p.Name, st.Cluster().CandidateModels(p.Name, work.Request{GPUs: 1}),
			st.Cluster().CandidateModels(p.Name, work.Request{Milli: 1}), largestHost(st.Engine, p.Name, nil))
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
	GPU    gpu.Model // the smallest
	GPUs   []sizing.GPU

	Draining     bool   // one of its GPUs is being drained
	LostGPU      bool   // it is being stopped because one of its GPUs has failed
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
			w.LostGPU = l.Reason.Code == work.GPUFailed && l.NextState == work.Queued
		}
		for _, s := range w.Part.Slices {
			if m := st.Cluster().Geometry(s.GPU).Model; w.GPUs == nil || m.MemoryMiB < w.GPU.MemoryMiB {
				w.GPU = m
			}
			w.GPUs = append(w.GPUs, hostGPU(st.Engine, s.GPU))
			w.Draining = w.Draining || st.Cluster().GPUs[s.GPU].Health == gpu.HealthDraining
		}
		workers = append(workers, w)
	}
	return workers
}

func hostGPU(e *engine.Engine, n int) sizing.GPU {
	g, total, foreign := e.Cluster().GPUs[n], e.Cluster().Geometry(n).Model.MemoryMiB, e.ForeignMiB(n)
	out := sizing.GPU{Index: e.Cluster().IndexOf(n), ID: g.ID, Kind: g.Model, TotalMiB: total, FreeMiB: max(total-foreign, 1)}
	if out.OutOfService = g.Health.OutOfService(); foreign > 0 {
		out.OtherPrograms, out.OutOfService = g.HealthReason, false
	}
	return out
}

// LargestHost returns the host of a pool that has the most GPU memory. Unless among is nil, only those hosts count.
func (r Reader) LargestHost(pool string, among []string) sizing.Host {
	st := r.lock()
	defer st.Unlock()
	return largestHost(st.Engine, pool, among)
}

func largestHost(e *engine.Engine, pool string, among []string) (best sizing.Host) {
	hosts, most := 0, int64(0)
	for _, h := range e.Cluster().Hosts {
		if h.Pool != pool || len(h.GPUs) == 0 || among != nil && !slices.Contains(among, h.Info.Name) {
			continue
		}
		hosts++
		var mib int64
		for _, n := range h.GPUs {
			mib += e.Cluster().Geometry(n).Model.MemoryMiB
		}
		if mib > most {
			best, most = sizing.Host{MemMiB: h.Info.MemMiB}, mib
			for _, n := range h.GPUs {
				best.GPUs = append(best.GPUs, hostGPU(e, n))
			}
		}
	}
	best.Alone = hosts == 1
	return best
}

// TasksWillMakeRoom is engine.Engine.TasksWillMakeRoom.
func (r Reader) TasksWillMakeRoom(worker work.TaskID) bool {
	defer r.lock().Unlock()
	return r.state.TasksWillMakeRoom(worker)
}
