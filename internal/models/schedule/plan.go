package schedule

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// demand is a model that needs an engine to become awake.
type demand struct {
	model  *model
	paused *engine // the engine whose paused requests wait; nil if any engine will do
	due    work.Time
	rank   work.Time // its place among the demands

	replica    bool // the model has an awake engine already
	background bool // no request waits for it
}

// wantsFirstToken reports whether a queued request waits, and not only paused ones.
func (d demand) wantsFirstToken() bool { return d.paused == nil || len(d.model.queue) > 0 }

// collectDemands lists the demands, earliest deadline first. Those for which engines were already
// displaced go before the others, so that a victim cannot take its own memory back.
func (s *Scheduler) collectDemands() []demand {
	all := s.demands[:0]
	for _, m := range s.active {
		copies, coming := 0, false
		for _, e := range m.engines {
			paused := e.want == Asleep && !e.idle()
			if paused {
				all = append(all, demand{model: m, paused: e, due: min(e.deadline(), m.queueDeadline())})
			} else if e.want == Asleep && e.hasBoundRequests() {
				all = append(all, demand{model: m, paused: e, due: m.queueDeadline()})
				paused = true
			}
			if e.usable() && e.replaces == nil && (paused || e.want == Awake) {
				copies, coming = copies+1, coming || e.state != Awake || paused
			}
		}
		switch {
		case coming || copies >= m.Copies || m.brokenUntil > s.now && len(m.queue) > 0:
		case len(m.queue) > 0:
			all = append(all, demand{model: m, due: m.queueDeadline(), replica: copies > 0})
		case m.Pinned && copies == 0:
			all = append(all, demand{model: m, due: s.now})
		}
	}
	for i, d := range all {
		all[i].rank = s.rank(d)
	}
	slices.SortStableFunc(all, func(a, b demand) int {
		return cmp.Or(trueFirst(a.model.promised.worker != nil, b.model.promised.worker != nil), cmp.Compare(a.rank, b.rank))
	})
	s.demands = all
	return all
}

// rank is a demand's deadline, with two exceptions. One that is late already lets others pass for a while,
// or each would make the next late too. Cold models that are overdue start in the order of the time that
// their requests have waited in all.
func (s *Scheduler) rank(d demand) work.Time {
	if d.canBeOnTime(s.now) {
		return d.due
	}
	rank := d.due.Add(overdue)
	if d.paused != nil {
		for _, r := range d.paused.requests {
			if r.stallsAt > s.now { // It is late, but need not stall as well.
				rank = min(rank, r.stallsAt)
			}
		}
	}
	if m := d.model; len(m.queue) > 1 && !m.hasReadyEngine() {
		for _, r := range m.queue[1:] {
			rank -= s.now - r.arrived
		}
	}
	return rank
}

// queueDeadline is when the first queued request needs an engine, in order to finish its prefill in time.
func (m *model) queueDeadline() work.Time {
	if len(m.queue) == 0 {
		return math.MaxInt64
	}
	r := m.queue[0]
	return r.deadline.Add(-min(time.Duration(1.5*float64(m.prefill)*float64(r.Prompt)/max(m.prompt, 1)), m.TTFT/2))
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// plan is one way to serve a demand: wake an engine, reload another model's, or start a new one.
type plan struct {
	engine  *engine
	isNew   bool
	needMiB int64 // GPU memory beyond what the engine holds
	victims []victim

	begins work.Time     // when the victims can be displaced; an estimate if waits is set
	waits  bool          // the plan waits for an event, not for a time
	takes  time.Duration // from then until the engine is awake
	score  time.Duration // the delay to this demand and to others; the lowest wins
}

func (p *plan) readyAt() work.Time { return p.begins.Add(p.takes) }

// serve carries out as much of the best plan for a demand as is possible now, and records for the
// autoscaler whether the demand is served in time.
func (s *Scheduler) serve(d demand) {
	m := d.model
	p := s.bestPlan(d)
	if p == nil {
		m.promised, m.class.starved = slot{}, m.class.starved || !s.hasPlace(m)
		if m.failures == 0 { // More GPUs would not help a model that waits out its backoff.
			m.class.backlog += s.gpuShare(m)
		}
		return
	}
	if !s.execute(d, p) && (p.waits || p.begins > s.now) && (p.readyAt() > d.due || p.worthAnotherWorker(m)) {
		m.class.backlog += s.gpuShare(m)
	}
}

// worthAnotherWorker reports whether a demand that will be in time should still ask for a free GPU. That
// pays where it waits for a busy engine, and a cold start elsewhere takes no longer than that engine's turn.
func (p *plan) worthAnotherWorker(m *model) bool {
	return m.class.blocked == 0 && m.timesOn(p.engine.worker).Start <= 2*prefillTurn &&
		slices.ContainsFunc(p.victims, func(v victim) bool { return !v.idle() })
}

// bestPlan compares all ways to serve a demand. It returns nil if there is none.
func (s *Scheduler) bestPlan(d demand) (best *plan) {
	m := d.model
	if d.paused != nil {
		return s.planFor(d, d.paused, false)
	}
	consider := func(p *plan) {
		if p != nil && p.engine.slot == m.promised {
			p.score -= time.Hour
		}
		if p != nil && (best == nil || p.score < best.score) {
			best = p
		}
	}
	warm := false
	for _, e := range m.engines {
		if e.usable() && e.want == Asleep && e.idle() && e.replaces == nil && !e.blockedByPinned() {
			// A slow start beside a sleeper would take memory from others for longer than the wait.
			warm = warm || !e.ready || m.timesOn(e.worker).Start > m.TTFT/2
			consider(s.planFor(d, e, false))
		}
	}
	if warm {
		return best
	}
	for _, e := range s.coldStarts(d) {
		consider(s.planFor(d, e, true))
	}
	for _, w := range s.workers {
		for _, e := range w.engines {
			if s.accepts(w, m) && s.canReload(e, d) && !m.runsOn(e.slot, nil) {
				consider(s.planFor(d, e, false))
			}
		}
	}
	if best != nil && best.isNew { // Sizing looks at all models, which is too slow for every slot.
		return s.planFor(d, s.newEngine(best.engine.slot, m, nil), true)
	}
	return best
}

// hasPlace reports whether some worker can serve a model once the demands before it are served.
func (s *Scheduler) hasPlace(m *model) bool {
	return slices.ContainsFunc(m.engines, func(e *engine) bool { return e.usable() && !e.blockedByPinned() }) ||
		slices.ContainsFunc(s.workers, func(w *worker) bool {
			return s.suits(w, m) && slices.ContainsFunc(w.slots(m.class), func(at slot) bool { return !defaultEngine(at, m).blockedByPinned() })
		})
}

// suits reports whether a worker is one that a model may run on.
func (s *Scheduler) suits(w *worker, m *model) bool {
	c := m.class
	return w.stays() && w.canRun(m) && (c.uses(w) || c.blocked != 0 && s.reached(c.blocked.Add(blockedGrace)))
}

// runsOn reports whether the model has a replica on any GPU of a slot, apart from one engine.
func (m *model) runsOn(at slot, except *engine) bool {
	return slices.ContainsFunc(m.engines, func(e *engine) bool { return e != except && e.usable() && e.overlaps(at) })
}

// accepts reports whether a new engine of a model may be placed on a worker now.
func (s *Scheduler) accepts(w *worker, m *model) bool {
	// Two engines under a daemon may have the same container name, and an old worker knows only one for each model.
	e := w.engineOf(m.Name)
	return s.suits(w, m) && (e == nil || (e.want != Cold || e.retired) && w.Models == nil && !m.External) && s.reached(w.backoff[m.Name].until)
}

// canReload reports whether another model's engine may take a demand's weights, now or when it has
// finished its requests. The demand waits for that only for a part of the time that a start takes.
func (s *Scheduler) canReload(e *engine, d demand) bool {
	m := d.model
	if m.Family == "" || e.model.Family != m.Family || !e.Reloads || !e.usable() || e.claimed || e.model.Pinned || m.exclusive || m.Pinned {
		return false
	}
	if e.settled() && !e.awaited() {
		return true
	}
	return e.want == Awake && !s.reached(d.due.Add(m.timesOn(e.worker).Start/4-m.TTFT))
}

// Weights of a plan's score, beside the demand's own delay.
const (
	typicalRequest = 3 * time.Second // GPU time of one request, which is also the wait for a busy engine
	pressureCost   = 5               // starts, for placing a new engine beside one that is always busy
)

// planFor plans to make one engine awake for a demand. It returns nil if there is no memory for it.
func (s *Scheduler) planFor(d demand, e *engine, isNew bool) *plan {
	w, m := e.worker, d.model
	times := m.timesOn(w)
	p := &plan{engine: e, isNew: isNew, needMiB: max(e.awakeFootprint()-e.targetMiB(), 0), begins: s.now}
	switch {
	case isNew:
		// A start holds its memory for long without serving, so it counts double.
		p.takes = times.Start
		p.score = times.Start + time.Duration(e.crowding()*pressureCost*float64(times.Start))
		if w.surplus != 0 || !m.class.uses(w) {
			p.score += times.Start
		}
	case e.model != m:
		// The engine's model pays for a reload of its own if it is requested again soon.
		p.takes, p.score = times.Reload, time.Duration(e.model.duty*float64(times.Reload))
		if e.want == Asleep {
			p.takes += times.Wake
		}
		if e.awaited() {
			p.begins, p.waits = s.now.Add(typicalRequest), true
		}
	case !e.ready:
		p.takes = max(times.Start-e.loading, times.Start/10)
		d.due = max(d.due, e.since.Add(m.TTFT)) // A start that is overdue still takes turns with others.
	default:
		p.takes = times.Wake
	}
	if !isNew && !e.settled() {
		p.begins, p.waits = max(p.begins, e.since.Add(times.Sleep)), true
	}
	if !s.chooseVictims(d, p) {
		return nil
	}
	for _, x := range e.occupants() {
		if x != e && !x.idle() {
			p.score += typicalRequest / 2 // They share the GPU's compute.
		}
	}
	p.score += p.readyAt().Sub(s.now)
	return p
}

// execute reserves a plan's memory and issues the commands that are due. It reports whether the
// engine was told to be awake.
func (s *Scheduler) execute(d demand, p *plan) bool {
	e := p.engine
	w := p.engine.worker
	m := d.model
	fits := (p.needMiB == 0 || p.needMiB <= e.freeMiB()) && !e.transferring(Asleep)
	e.claimed = true
	due := !p.waits && s.reached(p.begins)
	for _, v := range p.victims {
		v.claimed = true
		for _, on := range v.devices() {
			on.freeSoon += v.freesMiB
			on.pausing = on.pausing || !v.idle() && !v.drains
		}
		if due {
			m.promised = e.slot
			s.displaceEngine(v)
		} else if v.closes != 0 && s.reached(v.closes) {
			v.draining = true
		}
	}
	waits := !due || !fits || p.isNew && !s.admitToHost(e)
	for _, on := range e.devices() {
		on.freeNow, on.freeSoon = on.freeNow-p.needMiB, on.freeSoon-p.needMiB
		on.contended = on.contended || waits && !d.background
	}
	if waits {
		if p.isNew && m.prefetched != w.host {
			m.prefetched = w.host
			s.emit(Prefetch{w.ID, m.Name})
		}
		return false
	}
	if p.isNew {
		e.book()
	}
	if e.model != m {
		s.reload(e, m)
	} else {
		s.wake(e, "")
	}
	e.claimed = false // Later demands may plan for the end of its turn.
	return true
}

// admitToHost reports whether a host has memory for one more engine's processes, and frees some if not.
func (s *Scheduler) admitToHost(added *engine) bool {
	h := added.worker.host
	answer := s.obtainHostMemory(h, added.startHostMiB(), func(*engine) bool { return true })
	if answer != hostFull {
		return answer == hostFree
	}
	// All engines are in use, so the least requested one finishes its requests and stops. An estimate
	// never keeps the only engine on a host from starting.
	var least *engine
	for e := range h.engines {
		if e.retired || e.want == Cold {
			return false
		}
		if !e.model.Pinned && (least == nil || e.worth(s.now) < least.worth(s.now)) {
			least = e
		}
	}
	if least != nil && least.ready && s.reached(least.since.Add(typicalRequest)) {
		least.retired = true
		if least.idle() {
			s.stop(least)
		}
	}
	return least == nil
}
