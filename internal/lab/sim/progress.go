package sim

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// taskProgress tracks the work of a task whose run time is not fixed: it shares a GPU, has phases, or checkpoints
// when stopped. Other batch tasks exit a fixed time after they start.
//
// The demands of tasks that share a GPU (MPS or time-slicing) are summed. Up to a sum of 1 each runs at full
// speed, and above that at 1/sum. Context switches, cache and bandwidth contention, and MPS compute caps are not
// simulated. A MIG instance caps its own task and slows no other. A multi-GPU task runs at the rate of its slowest
// GPU. Services and notebooks are never slowed.
//
// Work is measured as run time at full speed: 10 s at a rate of 0.5 do 5 s of work. When the rate changes, the task's
// end is scheduled again. The earlier event stays queued, and is ignored because its sequence number is not endSeq.
type taskProgress struct {
	id          work.TaskID
	owner       work.Owner // the first member
	members     int
	slots       []gpuSlot
	gpusPerSlot float64 // as requested
	gpus        float64 // requested in total

	demand         float64       // utilisation without contention, as a fraction of the task's request
	rate           float64       // work per unit of time; 1 = full speed
	remaining      time.Duration // work until the task ends
	phaseRemaining time.Duration // work until the phase ends
	startupWork    time.Duration // this process's start-up work; repeated after each restart
	done           time.Duration // work done by this process
	checkpointed   time.Duration // work saved by earlier processes
	updatedAt      work.Time

	active           bool   // neither suspended nor stopped
	endSeq, phaseSeq uint64 // sequence numbers of the valid workDone and phaseEnded events; 0 means none
	endsAt           work.Time
}

// gpuSlot is a task's allocation on one GPU.
type gpuSlot struct {
	gpu      int
	shared   bool
	maxShare float64 // the MIG instance's fraction of the GPU, or 1
}

// loadTime returns a task's start-up time, which is part of its duration.
func (s *simulation) loadTime(id work.TaskID) time.Duration {
	return min(s.traceTask(id).LoadTime, s.duration(id))
}

// restoreTime returns the extra time to read a task's checkpoint, assumed equal to the time to write it.
func (s *simulation) restoreTime(id work.TaskID) time.Duration {
	if p := s.progress[id]; p != nil && p.checkpointed > 0 {
		return s.restartCost(id).Suspend
	}
	return 0
}

// exitTime is the assumed time for a process to exit and release its GPU memory.
const exitTime = time.Second

// resizeTime is the assumed time to resize a GPU share. The process keeps running meanwhile.
const resizeTime = time.Second

// startProgress starts tracking a task's work. It returns false if the task has a fixed run time.
func (s *simulation) startProgress(now work.Time, o work.Owner) bool {
	t := s.writer.Engine.Task(o.Task)
	if o.Member > 0 { // The first member stands for a whole gang.
		return s.progress[o.Task] != nil
	}
	slots := slotsOf(t.Lease().Parts)
	p := s.progress[o.Task]
	if p == nil {
		fixedRunTime := s.activities[o.Task-1] == nil && // It has no phases.
			t.Spec.OnResize != work.ResizeRestart && // It does not checkpoint when stopped.
			!slices.ContainsFunc(slots, func(x gpuSlot) bool { return x.shared })
		if fixedRunTime {
			return false
		}
		p = &taskProgress{id: o.Task}
		s.progress[o.Task] = p
	}
	p.owner = o
	p.members = len(t.Lease().Parts)
	s.setSlots(p, slots)
	p.gpus = float64(s.rec.rows[o.Task-1].requestedMilli) / 1000
	p.gpusPerSlot = p.gpus / float64(max(len(slots), 1))
	restore := s.restoreTime(o.Task)
	p.startupWork = s.loadTime(o.Task) + restore
	p.remaining = s.duration(o.Task) - p.checkpointed + restore
	p.phaseRemaining = 0
	p.done = 0
	p.rate = 1
	p.demand = 0
	p.updatedAt = now
	p.active = true
	s.scheduleCompletion(now, p)
	return true
}

func slotsOf(parts []*engine.Part) (out []gpuSlot) {
	for _, part := range parts {
		for _, x := range part.Slices {
			y := gpuSlot{gpu: x.GPU, shared: x.IsShared(), maxShare: 1}
			if x.Mode == gpu.ModeMIG {
				y.maxShare = float64(x.Milli) / 1000
			}
			out = append(out, y)
		}
	}
	return out
}

// setDemand sets the fraction of its request that a task would use without contention.
func (s *simulation) setDemand(now work.Time, id work.TaskID, share float64) {
	p := s.progress[id]
	if p == nil {
		s.rec.setBusy(now, id, share)
		return
	}
	p.demand = share
	s.updateRates(now, p)
}

// updateRates recomputes the rates of a task and of the tasks that share its GPUs.
func (s *simulation) updateRates(now work.Time, p *taskProgress) {
	s.updateRate(now, p)
	for _, x := range p.slots {
		if x.shared {
			for _, q := range s.sharers[x.gpu] {
				if q != p {
					s.updateRate(now, q)
				}
			}
		}
	}
}

func (s *simulation) updateRate(now work.Time, p *taskProgress) {
	p.advance(now)
	rate := 0.0
	if p.active {
		rate = 1
		for _, x := range p.slots {
			rate = min(rate, s.rateOn(p, x))
		}
	}
	s.rec.setBusy(now, p.id, p.demand*rate)
	if rate != p.rate {
		p.rate = rate
		s.scheduleCompletion(now, p)
	}
}

// rateOn returns the rate that a task can reach on one of its GPUs.
func (s *simulation) rateOn(p *taskProgress, x gpuSlot) float64 {
	demand := p.demand * p.gpusPerSlot
	if !x.shared {
		if demand <= x.maxShare {
			return 1
		}
		return x.maxShare / demand
	}
	total := 0.0
	for _, q := range s.sharers[x.gpu] {
		if q.active {
			total += q.demand * q.gpusPerSlot
		}
	}
	return 1 / max(1, total)
}

// advance accounts for the work done up to now.
func (p *taskProgress) advance(now work.Time) {
	workSinceUpdate := now.Sub(p.updatedAt)
	if p.rate != 1 { // Avoid rounding errors at full speed.
		workSinceUpdate = time.Duration(float64(workSinceUpdate) * p.rate)
	}
	p.remaining -= workSinceUpdate
	p.phaseRemaining -= workSinceUpdate
	p.done += workSinceUpdate
	p.updatedAt = now
}

// scheduleCompletion schedules the end of a task's work and of its phase at the current rate.
func (s *simulation) scheduleCompletion(now work.Time, p *taskProgress) {
	p.phaseSeq = 0
	if p.rate == 0 {
		p.endSeq = 0
		return
	}
	timeToFinish := func(d time.Duration) time.Duration {
		if p.rate != 1 {
			d = time.Duration(float64(d) / p.rate)
		}
		return max(d, 0)
	}
	if at := now.Add(timeToFinish(p.remaining)); p.endSeq == 0 || at != p.endsAt { // Skip an unchanged event.
		p.endSeq = s.events.add(now, at.Sub(now), workDone, work.Owner{Task: p.id})
		p.endsAt = at
	}
	if act := s.activities[p.id-1]; act != nil && p.phaseRemaining > 0 {
		p.phaseSeq = s.events.add(now, timeToFinish(p.phaseRemaining), phaseEnded, act.eventOwner())
	}
}

// onWorkDone makes a task's members exit, unless the event is stale.
func (s *simulation) onWorkDone(now work.Time, x timedEvent, evs *eventBatch) {
	p := s.progress[x.owner.Task]
	if p == nil || p.endSeq != x.seq {
		return
	}
	s.rec.usage.workGPUSeconds += p.gpus * (s.duration(p.id) - s.loadTime(p.id)).Seconds()
	s.pauseProgress(now, p.id, true /* processExits */)
	delete(s.progress, p.id)
	for i := range p.members {
		evs.addReport(exited, work.Owner{Task: p.id, Epoch: p.owner.Epoch, Member: i})
	}
}

// pauseProgress stops a task's work. If its process ends, it also releases the slots.
func (s *simulation) pauseProgress(now work.Time, id work.TaskID, processExits bool) {
	p := s.progress[id]
	if p == nil || !p.active {
		return
	}
	p.advance(now)
	p.active = false
	p.rate = 0
	p.endSeq = 0
	p.phaseSeq = 0
	s.updateRates(now, p)
	if processExits {
		s.setSlots(p, nil)
	}
}

// resumeProgress continues a suspended task on its current GPUs.
func (s *simulation) resumeProgress(now work.Time, id work.TaskID) {
	if p := s.progress[id]; p != nil && !p.active {
		p.active = true
		p.updatedAt = now
		s.refreshSlots(now, id)
	}
}

// refreshSlots rereads a task's allocation after a resize or a move.
func (s *simulation) refreshSlots(now work.Time, id work.TaskID) {
	p := s.progress[id]
	if p == nil || !p.active {
		return
	}
	before := p.slots
	s.setSlots(p, slotsOf(s.writer.Engine.Task(id).Lease().Parts))
	s.updateRates(now, p)
	for _, x := range before { // Its former neighbours may speed up.
		for _, q := range s.sharers[x.gpu] {
			s.updateRate(now, q)
		}
	}
}

// setSlots replaces a task's slots and updates s.sharers.
func (s *simulation) setSlots(p *taskProgress, slots []gpuSlot) {
	for _, x := range p.slots {
		s.sharers[x.gpu] = slices.DeleteFunc(s.sharers[x.gpu], func(q *taskProgress) bool { return q == p })
	}
	p.slots = slots
	for _, x := range slots {
		if x.shared {
			s.sharers[x.gpu] = append(s.sharers[x.gpu], p)
		}
	}
}

// checkpointOnStop records the work that survives a stop, and returns how long the stop takes. A task that resizes
// by restarting saves all its work if the grace period allows, at the cost that the engine predicts. Other tasks
// keep their last periodic checkpoint at no cost.
func (s *simulation) checkpointOnStop(now work.Time, o work.Owner, grace time.Duration) time.Duration {
	p := s.progress[o.Task]
	if p == nil {
		return 0
	}
	spec := s.writer.Engine.Task(o.Task).Spec
	stopTime := exitTime
	savesAll := spec.OnResize == work.ResizeRestart
	if savesAll {
		timeNeeded := s.restartCost(o.Task).Suspend + exitTime
		stopTime = min(timeNeeded, grace)
		savesAll = timeNeeded <= grace
	}
	if !p.active || o.Member > 0 { // A gang's work is recorded once, for its first member.
		return stopTime
	}
	p.advance(now)
	progress := max(0, p.done-p.startupWork)
	switch {
	case savesAll: // No work is lost.
	case spec.CheckpointInterval > 0:
		progress -= progress % spec.CheckpointInterval
	default:
		progress = 0
	}
	p.checkpointed += progress
	p.done = 0
	s.pauseProgress(now, o.Task, true /* processExits */)
	return stopTime
}

// idleThreshold is the engine's default utilisation below which a task is idle.
const idleThreshold = 0.05
