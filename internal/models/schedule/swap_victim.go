package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// victim is an engine that would give up GPU memory, by sleeping or stopping, for a model that is waiting for an awake
// engine.
//
// Models that compete for a GPU are swapped. A busy engine is guaranteed a time slice, after which its requests are
// paused or, if that is not possible, drained. An engine is never a victim if a wakeup of this scheduling cycle already
// counts on it or its memory (neededByWaitingModel).
type victim struct {
	*engine
	freesMiB int64
	mustStop bool // it is stopped, not put to sleep

	availableAt     work.Time // when it may be displaced; an estimate if awaitsEvent is set
	awaitsEvent     bool      // it is in the middle of a change, or has requests that it cannot pause
	mustDrain       bool      // it cannot pause requests, and has to finish them
	timeSliceEndsAt work.Time // end of its guaranteed time slice
	drainAt         work.Time // it takes no new requests from then on; 0 means never

	reluctance   time.Duration // how much longer it pays to wait for another victim
	evictionTime time.Duration // to sleep or exit
	delayCost    time.Duration // expected delay to its own requests
}

// victimSelector is the policy that chooses victims. It sees only the time and a wakeup's GPUs, and cannot give commands.
type victimSelector struct{ *clock }

// chooseVictims adds to a wakeup the engines that must give up memory for it, GPU by GPU. It reports whether enough
// can be freed. A wakeup is one way to get an awake engine (p.engine) for the waiting model.
func (s *victimSelector) chooseVictims(waiting waitingModel, p *wakeup) bool {
	var longest time.Duration // Eviction times add up on one GPU, and the slowest GPU decides.
	for _, gpu := range p.engine.devices() {
		shortfallMiB := p.needMiB - gpu.freeSoon
		for _, v := range p.victims {
			if slices.Contains(v.devices(), gpu) {
				shortfallMiB -= v.freesMiB
			}
		}
		if shortfallMiB <= 0 || p.needMiB == 0 {
			continue
		}

		chosen := s.victimsOn(gpu, waiting, p, shortfallMiB)
		if chosen == nil {
			return false
		}
		var evictionTime time.Duration
		for _, v := range chosen {
			p.startAt = max(p.startAt, v.availableAt)
			p.awaitsEvent = p.awaitsEvent || v.awaitsEvent
			p.score += v.delayCost
			evictionTime += v.evictionTime
			// A multi-GPU engine may be listed already for another GPU. Replace that entry.
			p.victims = append(slices.DeleteFunc(p.victims, func(x victim) bool { return x.engine == v.engine }), v)
		}
		longest = max(longest, evictionTime)
	}

	p.duration += longest
	if p.victims == nil && p.needMiB > max(p.engine.freeMiB(), 0) { // The memory is still being freed.
		p.duration += waiting.model.timesOn(p.engine.worker).Sleep / 2
	}
	return true
}

// victimsOn chooses further victims that free shortfallMiB on one GPU, or returns nil. It escalates in three steps:
//
//  1. It spares a starting engine if requests wait for it, or if it is to replace another engine.
//  2. It includes those starting engines if the other victims free too little memory, or free it too late.
//  3. If that is still too little, it stops engines that could otherwise sleep.
func (s *victimSelector) victimsOn(gpu *device, waiting waitingModel, p *wakeup, shortfallMiB int64) []victim {
	var candidates, startingEngines []victim
	for _, e := range gpu.engines {
		switch v, ok := s.asVictim(e, waiting, p); {
		case !ok || p.displaces(e): // It cannot be displaced, or is already a victim for another GPU.
		case !e.Started() && (e.neededAwake() || e.replaces() != nil):
			startingEngines = append(startingEngines, v)
		default:
			candidates = append(candidates, v)
		}
	}

	// The victims are sorted by availableAt, so the last one decides when the memory is free.
	chosen := cheapest(candidates, shortfallMiB)
	noneInTime := len(chosen) == 0 || chosen[len(chosen)-1].availableAt > max(waiting.due, s.now.Add(2*typicalRequestTime))
	if len(startingEngines) > 0 && noneInTime {
		candidates = append(candidates, startingEngines...)
		chosen = cheapest(candidates, shortfallMiB)
	}

	// Do not stop engines for a temporary shortage: another waiting model has reserved memory on this GPU (contended),
	// or starts that end soon hold it.
	if chosen == nil && !gpu.contended && !s.startsWillFree(gpu, p, shortfallMiB, candidates) {
		chosen = s.escalateToStops(gpu, candidates, p, shortfallMiB)
	}
	return chosen
}

func (p *wakeup) displaces(e *engine) bool {
	return slices.ContainsFunc(p.victims, func(v victim) bool { return v.engine == e })
}

// cheapest picks the victims that can leave soonest and at the least harm, or nil if all of them
// together do not free enough.
func cheapest(all []victim, shortfallMiB int64) []victim {
	slices.SortStableFunc(all, func(a, b victim) int {
		return cmp.Or(cmp.Compare(a.availableAt.Add(a.reluctance), b.availableAt.Add(b.reluctance)), cmp.Compare(a.delayCost, b.delayCost))
	})
	n := 0
	for ; shortfallMiB > 0 && n < len(all); n++ {
		shortfallMiB -= all[n].freesMiB
	}
	if shortfallMiB > 0 {
		return nil
	}

	// shortfallMiB is now zero or negative. Drop each victim that the surplus covers.
	chosen := slices.Clone(all[:n])
	for i := n - 2; i >= 0; i-- { // A large victim may make smaller ones unnecessary.
		if shortfallMiB+chosen[i].freesMiB <= 0 {
			shortfallMiB += chosen[i].freesMiB
			chosen = slices.Delete(chosen, i, i+1)
		}
	}
	return chosen
}

// escalateToStops is for when putting all candidates to sleep frees too little, because sleeping engines keep some GPU
// memory. It also marks the least requested engines to be stopped, and returns the victims, or nil if even that is not
// enough.
func (s *victimSelector) escalateToStops(gpu *device, candidates []victim, p *wakeup, shortfallMiB int64) []victim {
	for _, v := range candidates {
		shortfallMiB -= v.freesMiB
	}

	// Add the engines that are asleep or about to sleep, since stopping them frees the rest of their memory.
	for _, v := range p.victims { // A victim put to sleep for another GPU may have to stop for this one.
		if !v.mustStop && slices.Contains(v.devices(), gpu) {
			candidates = append(candidates, v)
		}
	}
	for _, e := range gpu.engines {
		if e != p.engine && e.Desired() == phase.Asleep && !e.neededByWaitingModel && e.idle() && !p.displaces(e) {
			candidates = append(candidates, victim{engine: e, freesMiB: e.gpu.MiB() - e.gpu.TargetMiB(), availableAt: s.now})
		}
	}

	slices.SortStableFunc(candidates, func(a, b victim) int {
		return cmp.Or(
			trueFirst(!a.neededAwake(), !b.neededAwake()), // first those that no request waits for
			trueFirst(!a.Started(), !b.Started()),         // then unfinished starts
			cmp.Compare(a.keepPriority(s.now), b.keepPriority(s.now)),
		)
	})

	// Mark engines to be stopped, in that order, until the shortfall is covered.
	for i := range candidates {
		v := &candidates[i]
		if v.Desired() == phase.Asleep {
			v.freesMiB = 0 // The shortfall already allows for its sleep.
		}
		keptAsleepMiB := v.gpu.TargetMiB() - v.freesMiB
		if shortfallMiB > 0 && keptAsleepMiB > 0 && (v.Started() || s.mayAbandon(v.engine)) {
			shortfallMiB -= keptAsleepMiB
			v.freesMiB += keptAsleepMiB
			v.mustStop = true
			// With a duty cycle of 0.1 and a start of 90 s, it adds 36 s.
			v.delayCost += time.Duration(v.model.DutyCycle() * float64(v.model.timesOn(v.worker).Start) * stopWeight)
			v.mustDrain = true
			v.drainAt = max(v.timeSliceEndsAt, 1) // At least 1, since 0 means never.
			v.awaitsEvent = v.awaitsEvent || !v.idle()
		}
	}
	if shortfallMiB > 0 {
		return nil
	}
	return slices.DeleteFunc(candidates, func(v victim) bool { return v.freesMiB == 0 })
}

// asVictim computes when and at what cost an awake engine could be displaced for a waiting model. It reports false if
// it cannot be.
//
// A model's dutyCycle is the share of the time for which it must be awake, and its TTFT is its SLO for the first token.
// A retired engine takes no new requests, and stops when it has none.
func (s *victimSelector) asVictim(e *engine, waiting waitingModel, p *wakeup) (victim, bool) {
	// A pinned (always awake) model is displaced only to resume paused requests, which cannot move to another worker.
	protected := e.pinned() && !e.retired() && !waiting.needsPinsMemory()
	if e == p.engine || e.Desired() != phase.Awake || e.neededByWaitingModel || protected || e.catchesUpBefore(waiting, p) {
		return victim{}, false
	}
	if !e.Started() {
		return s.startingEngineAsVictim(e, waiting, p)
	}

	times := e.model.timesOn(e.worker)
	toDisk := e.sleepsToDisk()
	v, resumeTime := s.planEviction(e, times, toDisk)

	// Decide whether its requests must finish first, and when its time slice ends.
	losesRequests := v.mustStop || toDisk || !e.canPauseRequests()
	pauseWouldNotEnd := waiting.model.Pinned || e.model.current == waiting.model // The waiting model keeps the memory.
	wasPinned := e.pinned() && waiting.pausedEngine == nil
	v.mustDrain = losesRequests || pauseWouldNotEnd || wasPinned
	switchTime := min(v.evictionTime, times.Sleep) + min(p.duration, waiting.model.TTFT/2)
	if p.isNew && !v.mustDrain && p.duration < waiting.model.TTFT/2 {
		switchTime = times.Sleep + times.Wake // The start is unavoidable, so count only the pause.
	}
	v.timeSliceEndsAt = e.timeSliceEnd(s.now, waiting, switchTime)
	if toDisk {
		v.reluctance = stopWeight * v.delayCost
	}
	if v.mustDrain {
		v.drainAt = v.timeSliceEndsAt
	}

	// An idle engine is available now. Any other must first complete its change of state, drain, or be paused.
	if e.idle() && e.Settled() {
		return v, true
	}
	v.delayCost += typicalRequestTime + resumeTime
	v.awaitsEvent = !e.Settled()
	if v.awaitsEvent {
		v.availableAt = max(v.timeSliceEndsAt, s.now).Add(times.Wake)
		return v, true
	}
	if v.mustDrain {
		v.availableAt, v.awaitsEvent = max(v.timeSliceEndsAt, s.now).Add(typicalRequestTime), true
		if slices.ContainsFunc(e.occupants(), (*engine).sleepsToDisk) { // Sparing a neighbour its reload is not worth any wait.
			v.reluctance += max(e.longestRunning(s.now)-typicalRequestTime, 0)
		}
		return v, true
	}
	v.schedulePause(s.now, waiting, switchTime, v.evictionTime+p.duration)
	v.delayCost -= min(e.deadline().Sub(s.now), maxSliceSeconds*time.Second) // Streams that are ahead of their deadlines suffer less.
	return v, true
}

// planEviction decides whether a started engine can sleep or must stop, and what that frees and costs if it is idle.
// resumeTime is how long its model then takes to be awake again.
func (s *victimSelector) planEviction(e *engine, times cost.Times, toDisk bool) (v victim, resumeTime time.Duration) {
	v = victim{engine: e, freesMiB: e.gpu.MiB() - e.afterSleepMiB(), availableAt: s.now, evictionTime: times.Sleep}
	resumeTime = times.Wake
	if !e.hasCopy {
		v.evictionTime = times.FirstSleep
	}
	if toDisk {
		v.evictionTime, resumeTime = cost.DiscardTime, e.diskWakeTime()
	}
	v.mustStop = !e.CanSleep || !toDisk && !e.hostCanHold(s.now)
	if v.mustStop {
		v.freesMiB = e.gpu.MiB()
		v.evictionTime = min(stopTime, times.Start/10)
		resumeTime = times.Start
	}
	// The chance that the model is requested again soon, times the delay that it then suffers.
	v.delayCost = time.Duration(e.model.DutyCycle() * float64(v.evictionTime+resumeTime))
	return v, resumeTime
}

// longestRunning is how long the engine has had its oldest request. A long answer tends to go on for as long again.
func (e *engine) longestRunning(now work.Time) (longest time.Duration) {
	for _, r := range e.requests {
		longest = max(longest, now.Sub(r.dispatchedAt))
	}
	return longest
}

// startingEngineAsVictim is asVictim for an engine that is starting. The start is suspended where the worker
// can do that, and continues later. Otherwise it is abandoned.
func (s *victimSelector) startingEngineAsVictim(e *engine, waiting waitingModel, p *wakeup) (victim, bool) {
	w := e.worker
	v := victim{engine: e, freesMiB: e.gpu.MiB() - e.suspendedStartMiB, availableAt: s.now, delayCost: typicalRequestTime}
	v.mustStop = !e.canSuspendStart()
	if v.mustStop {
		v.freesMiB = e.gpu.MiB()
	}

	if e.mustComplete(s.now) {
		return v, false
	}
	if !e.neededAwake() { // No request waits for this start, so it can be displaced now.
		return v, true
	}
	if v.mustStop {
		// Let the start finish, unless it is stalled and overdue.
		v.awaitsEvent = !s.mayAbandon(e)
		if v.awaitsEvent {
			v.availableAt = max(e.Since().Add(e.model.timesOn(w).Start), s.now.Add(typicalRequestTime))
		}
		return v, true
	}

	// Requests wait for this start, so it runs for a time slice before it is suspended.
	slice := min(max(e.lastSuspension, time.Second), waiting.model.TTFT/2)
	if waiting.pausedEngine != nil { // These requests were probably paused for this start.
		slice = waiting.model.TTFT / 2
	}
	if !p.engine.Started() { // Two starts gain nothing by alternating, unless this one is unusually slow.
		slice = min(3*p.duration, max(slowStartTime, 2*p.duration))
	}
	v.availableAt = max(s.now, e.Since().Add(slice))
	return v, true
}

// hostCanHold reports whether host memory can be found for an engine to sleep.
func (e *engine) hostCanHold(now work.Time) bool {
	extra := e.sleepHostMiB() - e.host.MiB()
	if extra == 0 {
		return true
	}
	_, enough := e.worker.hostMemory.evictions(extra, now, e.cheaperToStop(now))
	return enough
}

// cheaperToStop selects the engines that may be stopped so that this one can sleep. Those that get by without a copy
// free too little for that.
func (e *engine) cheaperToStop(now work.Time) func(*engine) bool {
	return func(x *engine) bool {
		return x != e && (x.hasCopy || !x.CanRestOnDisk) && (e.neededAwake() || x.keepPriority(now) < e.keepPriority(now))
	}
}

// displaceEngine puts a victim to sleep or stops it. If that must wait for host memory or for another engine's wake, a
// later cycle retries.
func (s *Scheduler) displaceEngine(v victim, why event.Reason) {
	if v.mustStop && v.shouldTrySleep(s.now) {
		if !v.Settled() {
			return
		}
		v.mustStop = false
	}
	result := hostMemoryAvailable
	if v.Started() && !v.mustStop {
		if v.transferring(phase.Awake) {
			return
		}
		if !v.idle() || !v.sleepsToDisk() {
			result = s.obtainHostMemory(v.engine, v.sleepHostMiB()-v.host.MiB(), v.engine.cheaperToStop(s.now))
		}
	}
	switch {
	case v.mustStop || result == hostMemoryFull && v.idle():
		if !v.Started() && v.neededAwake() {
			v.model.abandonedStarts++
		}
		if c := v.model.class; v.Started() && v.CanSleep && v.State() == phase.Asleep && c.awaitingGPUsSince != 0 {
			c.evictedSleepers++
		}
		if v.Started() && !v.retired() {
			v.model.class.evictedAt = s.now
			v.model.class.pool.invalidatePlan()
		}
		s.stop(v.engine, why)
	case result == hostMemoryAvailable:
		s.sleep(v.engine, why)
	case result == hostMemoryFull: // Another victim took the memory.
		v.beginDrain() // Once its requests have finished, it can be stopped.
	}
}
