package sim

import (
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// reportUsage sends the engine a task's utilisation since its last sample.
func (s *simulation) reportUsage(now work.Time, act *activity, compute float64, evs *eventBatch) {
	evs.add(engine.Usage{Samples: s.appendUsageSamples(nil, now, act, compute)})
}

// appendUsageSamples appends one sample per member of the task, covering the time since its last sample. compute is the
// utilisation as a fraction of the task's request.
func (s *simulation) appendUsageSamples(out []engine.UsageSample, now work.Time, act *activity, compute float64) []engine.UsageSample {
	t := s.writer.Engine.Task(act.task)
	if t == nil || t.Lease() == nil {
		return out
	}
	for i, part := range t.Lease().Parts {
		utilisation := compute
		if held := part.Milli() * len(t.Lease().Parts); held > 0 { // The allocation can differ from the request.
			utilisation = min(1, compute*float64(s.rec.rows[act.task-1].requestedMilli)/float64(held))
		}
		out = append(out, engine.UsageSample{
			Owner:   work.Owner{Task: act.task, Epoch: t.Epoch, Member: i},
			Period:  now.Sub(act.sampledAt),
			Compute: utilisation,
			MemMiB:  s.usedMemoryMiB(act.trace),
		})
	}
	act.sampledAt = now
	return out
}

// usedMemoryMiB returns the GPU memory that a task uses, or a whole GPU's if the trace does not say.
func (s *simulation) usedMemoryMiB(x *workload.Task) int64 {
	if x.UsedMiB > 0 {
		return x.UsedMiB
	}
	return s.rec.memMiB
}

// parkCost estimates the time to suspend a task to host memory and to resume it, copying at 9830 MiB/s.
func (s *simulation) parkCost(id work.TaskID) elastic.Cost {
	return elastic.CopyRate(9830).ParkCost(s.usedMemoryMiB(s.traceTask(id)))
}

// restartCost estimates the time to checkpoint a task and to restart it.
func (s *simulation) restartCost(id work.TaskID) elastic.Cost {
	return elastic.RestartCost(s.usedMemoryMiB(s.traceTask(id)))
}

func (s *simulation) scheduleIdleScan(now work.Time) {
	if !s.idleScanScheduled {
		s.idleScanScheduled = true
		s.events.add(now, idleSampleInterval, idleScan, work.Owner{})
	}
}

// scanIdle samples all idle tasks, like a driver's periodic poll.
// An idle task is a running service or notebook with no request in flight.
func (s *simulation) scanIdle(now work.Time, evs *eventBatch) {
	s.idleScanScheduled = false
	var all []engine.UsageSample
	for _, act := range s.activities {
		if act != nil && act.state == running && len(act.inFlight) == 0 && act.trace.ServesRequests() {
			all = s.appendUsageSamples(all, now, act, 0)
		}
	}
	if len(all) > 0 {
		evs.add(engine.Usage{Samples: all})
		s.scheduleIdleScan(now)
	}
}
