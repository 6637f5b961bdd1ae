package endpoint

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// resize applies a new size of the worker's slice, as when a job starts or ends beside it.
func (l *workerLink) resize(t Task) {
	l.SliceMiB = t.SliceMiB
	l.IsShare = t.IsShare
	if l.registered {
		l.capacity = l.measureCapacity()
		l.sendDesiredState()
		l.e.step(l.describe(nil))
	}
}

// whyNoRoomBesideJobs explains that jobs leave a model too little of each GPU that it can get, or returns "".
func (e *Endpoint) whyNoRoomBesideJobs(m *resolve.Model) string {
	base := e.models[m.EngineName()]
	if e.Resizer == nil || base == nil || base.Scheduling.Class.Request.GPUs != 1 || e.hasEngine(base.Name) {
		return ""
	}
	var mostMiB int64
	for _, l := range e.workers { // map order is irrelevant: a maximum
		if l.SliceMiB == l.DeviceMiB && l.DeviceMiB > 0 {
			return ""
		}
		mostMiB = max(mostMiB, l.SliceMiB)
	}
	why := e.Scheduler.WhyJobsLeaveNoRoom(base.Name)
	if mostMiB > 0 && base.Scheduling.Memory.LeastMiB > mostMiB {
		why = fmt.Sprintf("it needs at least %.1f GiB of GPU memory, and jobs leave %.1f GiB", float64(base.Scheduling.Memory.LeastMiB)/1024, float64(mostMiB)/1024)
	}
	if why == "" || !e.hasWorker(base.Scheduling.Class.Name) || e.control.MayGetWorker(base.Scheduling.Class.Name) || e.isWorkerGrowing() {
		return ""
	}
	return why + ": try again when they have ended (gpupool ps)"
}

// isWorkerGrowing has workers take back what jobs have just left, and reports whether one is about to have more.
func (e *Endpoint) isWorkerGrowing() bool {
	for id := range e.workers { // map order is irrelevant: any will do
		if e.Resizer(id, work.SpareMemory{}) {
			return true
		}
	}
	tasks, _ := e.Pool.Tasks()
	for _, t := range tasks {
		if l := e.workers[t.ID.TaskID()]; l != nil && t.SliceMiB > l.SliceMiB {
			return true
		}
	}
	return false
}
