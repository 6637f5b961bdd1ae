package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// victim is an engine that would give up GPU memory for a demand.
type victim struct {
	*engine
	freesMiB int64
	stops    bool // it is stopped, not put to sleep

	from     work.Time // when it may be displaced; an estimate if waits is set
	waits    bool      // it is in the middle of a change, or has requests that it cannot pause
	drains   bool      // it cannot pause requests, and has to finish them
	turnEnds work.Time
	closes   work.Time // it takes no new requests from then on; 0 means never

	takes time.Duration // to leave the GPU
	harm  time.Duration // expected delay to its own requests
}

// chooseVictims adds to a plan the engines that must give up memory for it, GPU by GPU. It reports whether enough
// can be freed.
func (s *Scheduler) chooseVictims(d demand, p *plan) bool {
	var longest time.Duration
	for _, on := range p.engine.devices() {
		missing := p.needMiB - on.freeSoon
		for _, v := range p.victims {
			if slices.Contains(v.devices(), on) {
				missing -= v.freesMiB
			}
		}
		if missing <= 0 || p.needMiB == 0 {
			continue
		}
		chosen := s.victimsOn(on, d, p, missing)
		if chosen == nil {
			return false
		}
		var leaving time.Duration
		for _, v := range chosen {
			p.begins, p.waits = max(p.begins, v.from), p.waits || v.waits
			p.score, leaving = p.score+v.harm, leaving+v.takes
			p.victims = append(slices.DeleteFunc(p.victims, func(x victim) bool { return x.engine == v.engine }), v)
		}
		longest = max(longest, leaving)
	}
	p.takes += longest
	if p.victims == nil && p.needMiB > max(p.engine.freeMiB(), 0) {
		p.takes += d.model.timesOn(p.engine.worker).Sleep / 2
	}
	return true
}

// victimsOn chooses further victims on one GPU, or returns nil. It first tries to spare starts that requests wait for,
// and stops sleepers only if putting every awake engine to sleep is not enough.
func (s *Scheduler) victimsOn(on *device, d demand, p *plan, missing int64) []victim {
	var all, starts []victim
	for _, e := range on.engines {
		switch v, ok := s.asVictim(e, d, p); {
		case !ok || p.displaces(e):
		case !e.ready && (e.awaited() || e.replaces != nil):
			starts = append(starts, v)
		default:
			all = append(all, v)
		}
	}
	chosen := cheapest(all, missing)
	if len(starts) > 0 && (len(chosen) == 0 || chosen[len(chosen)-1].from > max(d.due, s.now.Add(2*typicalRequest))) {
		all = append(all, starts...)
		chosen = cheapest(all, missing)
	}
	if chosen == nil && !on.contended && !s.startsWillFree(on, p, missing, all) { // Otherwise the memory is only taken for now.
		chosen = s.withSleepers(on, all, p, missing)
	}
	return chosen
}

func (p *plan) displaces(e *engine) bool {
	return slices.ContainsFunc(p.victims, func(v victim) bool { return v.engine == e })
}

// cheapest picks the victims that can leave soonest and at the least harm, or nil if all of them
// together do not free enough.
func cheapest(all []victim, missing int64) []victim {
	slices.SortStableFunc(all, func(a, b victim) int { return cmp.Or(cmp.Compare(a.from, b.from), cmp.Compare(a.harm, b.harm)) })
	n := 0
	for ; missing > 0 && n < len(all); n++ {
		missing -= all[n].freesMiB
	}
	if missing > 0 {
		return nil
	}
	chosen := slices.Clone(all[:n])
	for i := n - 2; i >= 0; i-- { // A large victim may make smaller ones unnecessary.
		if missing+chosen[i].freesMiB <= 0 {
			missing += chosen[i].freesMiB
			chosen = slices.Delete(chosen, i, i+1)
		}
	}
	return chosen
}

// withSleepers adds to all awake victims the least requested engines, whose residue is in the way and
// which therefore stop. It returns nil if even that is not enough.
func (s *Scheduler) withSleepers(on *device, all []victim, p *plan, missing int64) []victim {
	for _, v := range all {
		missing -= v.freesMiB
	}
	for _, v := range p.victims { // One that sleeps for another GPU may have to stop for this one.
		if !v.stops && slices.Contains(v.devices(), on) {
			all = append(all, v)
		}
	}
	for _, e := range on.engines {
		if e != p.engine && e.want == Asleep && !e.claimed && e.idle() && !p.displaces(e) {
			all = append(all, victim{engine: e, freesMiB: e.gpuMiB - e.targetMiB(), from: s.now})
		}
	}
	slices.SortStableFunc(all, func(a, b victim) int {
		return cmp.Or(trueFirst(!a.awaited(), !b.awaited()), trueFirst(!a.ready, !b.ready), cmp.Compare(a.worth(s.now), b.worth(s.now)))
	})
	for i := range all {
		v := &all[i]
		if v.want == Asleep {
			v.freesMiB = 0
		}
		if rest := v.targetMiB() - v.freesMiB; missing > 0 && rest > 0 && (v.ready || s.mayAbandon(v.engine)) {
			missing = missing - rest
			v.freesMiB = v.freesMiB + rest
			v.stops = true
			v.harm += time.Duration(v.model.duty * float64(v.model.timesOn(v.worker).Start) * 4)
			v.drains = true
			v.closes = max(v.turnEnds, 1)
			v.waits = v.waits || !v.idle()
		}
	}
	if missing > 0 {
		return nil
	}
	return slices.DeleteFunc(all, func(v victim) bool { return v.freesMiB == 0 })
}

// stopTime is about how long an engine takes to exit.
const stopTime = 2 * time.Second

// asVictim says when and at what harm an awake engine could make room for a demand, if it can at all.
func (s *Scheduler) asVictim(e *engine, d demand, p *plan) (victim, bool) {
	// A pinned model yields only to requests that were paused on its worker, which cannot move.
	if e == p.engine || e.want != Awake || e.claimed || e.model.Pinned && !e.retired && d.paused == nil {
		return victim{}, false
	}
	if !e.ready {
		return s.startAsVictim(e, d, p)
	}
	times := e.model.timesOn(e.worker)
	v := victim{engine: e, freesMiB: e.gpuMiB - e.restingMiB(), from: s.now, takes: times.Sleep}
	back := times.Wake
	if !e.slept {
		v.takes = times.FirstSleep
	}
	v.stops = !e.Sleeps || !e.hostCanHold(s.now)
	if v.stops {
		v.freesMiB = e.gpuMiB
		v.takes = min(stopTime, times.Start/10)
		back = times.Start
	}
	// The chance that the model is requested again soon, times the delay that it then suffers.
	v.harm = time.Duration(e.model.duty * float64(v.takes+back))
	v.drains = v.stops || !e.Pauses || d.model.Pinned || e.model == d.model || e.model.Pinned && d.paused == nil
	switchTime := min(v.takes, times.Sleep) + min(p.takes, d.model.TTFT/2)
	if p.isNew && !v.drains && p.takes < d.model.TTFT/2 {
		switchTime = times.Sleep + times.Wake // A short start is due anyway; only the pause is extra.
	}
	v.turnEnds = e.turnEnd(s.now, d, switchTime)
	if v.drains {
		v.closes = v.turnEnds
	}
	if e.idle() && e.settled() {
		return v, true
	}
	v.harm += typicalRequest + back
	v.waits = !e.settled()
	if v.waits {
		v.from = max(v.turnEnds, s.now).Add(times.Wake)
		return v, true
	}
	if v.drains {
		v.from, v.waits = max(v.turnEnds, s.now).Add(typicalRequest), true
		return v, true
	}
	v.timePause(s.now, d, switchTime, v.takes+p.takes)
	v.harm -= min(e.deadline().Sub(s.now), longestTurn*time.Second) // Requests that are ahead of their readers suffer less.
	return v, true
}

// startAsVictim is asVictim for an engine that is starting. The start is suspended where the worker
// can do that, and continues later. Otherwise it is abandoned.
func (s *Scheduler) startAsVictim(e *engine, d demand, p *plan) (victim, bool) {
	w := e.worker
	v := victim{engine: e, freesMiB: e.gpuMiB - e.loadedMiB, from: s.now, harm: typicalRequest}
	v.stops = !w.Suspends || e.model.External || !w.Fake && !w.measures && w.GPUMiB > 0
	if v.stops {
		v.freesMiB = e.gpuMiB
	}
	if !e.awaited() {
		return v, true
	}
	if v.stops {
		v.waits = !s.mayAbandon(e)
		if v.waits {
			v.from = max(e.since.Add(e.model.timesOn(w).Start), s.now.Add(typicalRequest))
		}
		return v, true
	}
	turn := min(max(e.suspended, time.Second), d.model.TTFT/2)
	if d.paused != nil { // These requests were probably paused for this start.
		turn = d.model.TTFT / 2
	}
	if !p.engine.ready { // Two starts gain nothing by alternating, unless this one is unusually slow.
		turn = min(3*p.takes, slowStart)
	}
	v.from = max(s.now, e.since.Add(turn))
	return v, true
}

// hostCanHold reports whether host memory can be found for an engine to sleep.
func (e *engine) hostCanHold(now work.Time) bool {
	extra := e.sleepHostMiB() - e.hostMiB
	if extra == 0 {
		return true
	}
	_, enough := e.worker.host.evictions(extra, now, e.cheaperToStop(now))
	return enough
}

// cheaperToStop selects the engines that may be stopped so that this one can sleep.
func (e *engine) cheaperToStop(now work.Time) func(*engine) bool {
	return func(x *engine) bool { return x != e && (e.awaited() || x.worth(now) < e.worth(now)) }
}

// displaceEngine takes a victim off the GPU. If it must wait for host memory or for a wake, a later
// cycle does.
func (s *Scheduler) displaceEngine(v victim) {
	answer := hostFree
	if v.ready && !v.stops {
		if v.transferring(Awake) {
			return
		}
		answer = s.obtainHostMemory(v.worker.host, v.sleepHostMiB()-v.hostMiB, v.engine.cheaperToStop(s.now))
	}
	switch {
	case v.stops || answer == hostFull && v.idle():
		if !v.ready && v.awaited() {
			v.model.abandoned++
		}
		s.stop(v.engine)
	case answer == hostFree:
		s.sleep(v.engine)
	case answer == hostFull: // Another victim took the memory.
		v.draining = true
	}
}
