package schedule

import (
	"cmp"
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// SpareMemory returns what a worker of one GPU could do without. The caller judges whether the worker is idle.
func (s *planner) SpareMemory(id event.WorkerID) work.SpareMemory {
	w := s.worker(id)
	if w == nil || len(w.devices) != 1 || w.UsableGPUMiB == 0 {
		return work.SpareMemory{}
	}
	free, _ := w.devices[0].Free(w.capacity())
	spare := work.SpareMemory{MiB: free, IdleMiB: free}
	keptMiB := func(x *engine) int64 {
		if x.CanSleep {
			return cmp.Or(x.pinnedMiB(), x.asleepMiB)
		}
		return x.pinnedMiB()
	}
	for _, e := range w.engines {
		spare.MiB = min(spare.MiB, e.availableMiB(keptMiB)-e.awakeFootprint())
		spare.IdleMiB = min(spare.IdleMiB, w.capacity()-e.awakeFootprint())
	}
	for _, m := range s.sortedModels {
		if len(m.engines) == 0 && w.canRun(m) {
			e := defaultEngine(w.allGPUs(), m)
			minMiB, _ := e.footprints()
			spare.MiB = min(spare.MiB, e.availableMiB((*engine).pinnedMiB)-minMiB)
		}
	}
	if !w.BesideJobs { // The capacity of a share is not reduced by the driver's memory; see cost.UsableOfShare.
		driverMiB := min(w.driverMiB(), cost.DriverAllowance(w.UsableGPUMiB))
		spare.MiB += driverMiB
		spare.IdleMiB += driverMiB
	}
	return spare
}

// leastFootprintMiB is what an engine of the model takes however little it is offered. It is 0 if that is unknown, or if
// the engine makes do with any budget.
func (m *model) leastFootprintMiB(w *worker) int64 {
	switch x := m.memory(); {
	case x.SplitsLayers:
		return 0
	case !x.CanSetKVSize:
		return cmp.Or(x.MeasuredMiB, x.DeclaredLimitMiB)
	case x.UserGPUMemoryFraction > 0 && x.UserKVMiB == 0:
		return cmp.Or(x.MeasuredMiB, int64(x.UserGPUMemoryFraction*float64(w.DeviceMiB)))
	case x.LeastMiB == 0 && x.MeasuredMiB == 0:
		return 0
	case x.UserKVMiB > 0:
		return cmp.Or(x.MeasuredMiB, x.BaseMiB()+x.UserKVMiB)
	default:
		return x.BaseMiB() + x.FloorKVMiB()
	}
}

// missingBesideJobsMiB is how much of the jobs' memory a new engine of a model would take. Elsewhere an engine that seems
// too large is tried anyway, because only its own start can fail.
func (w *worker) missingBesideJobsMiB(m *model) int64 {
	if !w.BesideJobs || w.UsableGPUMiB == 0 || m.class.Request.GPUs != 1 {
		return 0
	}
	missing := m.leastFootprintMiB(w) - w.capacity()
	if m.measuredMiB == 0 && missing <= w.headroomMiB()/2 { // An estimate includes the peaks that the headroom is for.
		return 0
	}
	return max(missing, 0)
}

// WhyJobsLeaveNoRoom explains that jobs leave too little of each worker for a model's next engine, or returns "".
func (s *planner) WhyJobsLeaveNoRoom(name string) (why string) {
	m := s.models[name]
	for _, w := range s.workers {
		if m == nil || !w.canRun(m) {
			continue
		}
		if w.missingBesideJobsMiB(m) == 0 {
			return ""
		}
		why = fmt.Sprintf("it needs about %.1f GiB of GPU memory, and jobs leave %.1f GiB",
			float64(m.leastFootprintMiB(w))/1024, float64(w.capacity())/1024)
	}
	return why
}

// awaitsJobs reports whether a model's outdated engines must keep serving until jobs have ended.
func (s *planner) awaitsJobs(m *model) bool {
	why := s.WhyJobsLeaveNoRoom(m.Name)
	if why != "" {
		m.waitsUntil = s.now
		m.waitsFor = why + ": wait for them to end (gpupool ps), or undo the change"
	}
	return why != ""
}

// shouldTrySleep reports whether an engine must sleep before it is stopped for what it would keep. Jobs take the room that
// was left for the estimate of that, so it would never be measured, and every switch would be a start.
func (e *engine) shouldTrySleep(now work.Time) bool {
	isGuess := e.model.asleepGPUMiB == 0 && e.State() == phase.Awake
	return e.worker.BesideJobs && isGuess && e.CanSleep && e.Started() && (e.sleepsToDisk() || e.hostCanHold(now))
}
