package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// request is queued in its model, in flight on an engine, or neither while its lost engine is reported.
type request struct {
	Ask
	model   *model
	engine  *engine
	queued  bool
	arrived work.Time
	share   fairShare

	// deadline is when the next token is due. It starts at the TTFT SLO, and each token adds the
	// inter-token SLO, so a stream that is ahead of its reader can be paused for that long.
	deadline work.Time

	stallsAt work.Time     // when its reserve runs out; 0 if it cannot be paced
	held     bool          // the gateway was told to build that reserve
	sent     work.Time     // to its engine
	prefill  time.Duration // from then until its first token
	late     bool          // it has missed a deadline
	stalled  bool          // its client has waited too long between two tokens

	clock     clock // of its engine, when it was sent
	overflows bool  // the KV cache had no room for it, or for its history

	tokens            int
	lastToken         work.Time
	turnsWithoutToken int // turns in a row that gave it no token
	lost              int // engines that ended while they had it
}

// A model stays in use for one Config.Keep more than it has had requests, up to so many.
const maxKeeps = 6

// maxLost is how many engines may end under one request before the request is taken for the cause.
const maxLost = 3

// enqueue queues a request. It reports whether anything is left to plan.
func (s *Scheduler) enqueue(ev Ask) bool {
	m, before := s.models[ev.Model], s.requests[ev.Request]
	if before != nil && before.queued {
		return false
	}
	r := &request{Ask: ev, model: m, arrived: s.now, queued: true}
	if before != nil {
		s.forget(before)
		r.arrived, r.lost = before.arrived, before.lost+1
	}
	switch {
	case m == nil:
		s.emit(Refuse{ev.Request, work.Reasonf(work.CodeNotFound, "there is no model %s", ev.Model), 0})
		return true
	case r.lost == maxLost:
		s.emit(Refuse{ev.Request, work.Reasonf(work.CodeUnavailable, "%d engines of model %s ended while they had this request: see gpupool models logs", r.lost, m.Name), 0})
		return true
	}
	r.deadline = r.arrived.Add(m.TTFT)
	s.requests[ev.Request] = r
	r.share = m.fair.join(ev.Tenant, ev.Key, ev.Weight)
	i, _ := slices.BinarySearchFunc(m.queue, r, func(a, b *request) int { return cmp.Compare(a.Request, b.Request) })
	m.queue = slices.Insert(m.queue, i, r)
	m.recordArrival(s.now)
	m.class.prompt = (15*cmp.Or(m.class.prompt, ev.Prompt) + ev.Prompt) / 16
	m.unloaded = false
	if ev.Load && before == nil {
		s.clearFailures(m)
	}
	m.requests++
	if m.requests == 1 {
		s.updateActive(m)
	}
	r.overflows = slices.ContainsFunc(m.engines, (*engine).cacheFull)
	s.dispatch(m)
	return r.engine == nil || len(r.engine.requests) == 1 || before != nil
}

// dispatch sends a model's queued requests to its open engines.
func (s *Scheduler) dispatch(m *model) {
	for len(m.queue) > 0 && slices.ContainsFunc(m.engines, (*engine).open) {
		r, e := m.nextRequest()
		if r == nil {
			return
		}
		if e.wouldOverflow(r) { // Smaller requests do not pass it, or it could wait for ever.
			e.awaitsRoom = true
			continue
		}
		w := e.worker
		w.advanceClocks(s.now)
		m.queue = without(m.queue, r)
		m.fair.start(&r.share, s.now)
		r.queued, r.engine = false, e
		r.sent, r.clock = s.now, e.clock
		r.late = r.deadline < s.now
		e.requests = append(e.requests, r)
		r.overflows = r.overflows || (e.reportsFull || e.cacheFull()) && len(e.requests) > 1 || m.corrected(e.histories) > e.kvTokens()
		w.inFlight++
		w.firstServed = cmp.Or(w.firstServed, s.now)
		m.recordTurn(r, s.now)
		s.emit(Send{r.Request, w.ID, e.name})
		s.updateHold(r)
	}
}

// nextRequest returns the queued request whose turn it is, and its engine. One that waits for a particular
// replica lets others pass.
func (m *model) nextRequest() (next *request, on *engine) {
	open := slices.DeleteFunc(slices.Clone(m.engines), func(e *engine) bool { return !e.open() })
	for _, r := range m.queue {
		if next != nil && !m.fair.before(r.share, next.share) {
			continue
		}
		if e := m.chooseReplica(r, open); e != nil {
			next, on = r, e
		}
	}
	return next, on
}

func (s *Scheduler) recordTokens(ev Said) {
	r := s.requests[ev.Request]
	if r == nil || ev.Tokens <= 0 {
		return
	}
	if e, m := r.engine, r.model; e != nil && r.tokens > 0 && r.lastToken >= e.since {
		m.tokenTime = (7*cmp.Or(m.tokenTime, defaultTokenTime) + s.now.Sub(r.lastToken)/time.Duration(ev.Tokens)) / 8
		m.fast = m.fast || m.served > 0 && m.computeShare() < 0.5
	}
	if r.tokens == 0 && r.engine != nil && r.engine.claimed {
		s.reached(s.now + 1) // Its turn may have been waiting for this token.
	}
	if r.tokens == 0 && r.engine != nil {
		r.prefill = min(s.now.Sub(max(r.sent, r.engine.since)), r.model.TTFT/2)
		if m := r.model; ev.Reserve > 0 { // Only a stream shows its first token.
			m.prefill += (r.prefill - m.prefill) / 8
			m.prompt += (float64(r.Prompt) - m.prompt) / 8
		}
	}
	r.stalled = r.stalled || r.stallsAt != 0 && r.stallsAt.Add(time.Duration(min(ev.Tokens-1, 3))*ReportEvery) < s.now // Of several tokens, the first came earlier.
	due := r.deadline.Add(time.Duration(ev.Tokens-1) * r.model.ITL)                                                    // A response that is not streamed reports all its tokens at its end.
	if ev.Reserve > 0 {
		due, r.stallsAt = r.deadline, s.now.Add(ev.Reserve)
	}
	r.late = r.late || due < s.now
	r.tokens, r.lastToken = r.tokens+ev.Tokens, s.now
	r.deadline = max(r.deadline, s.now).Add(time.Duration(ev.Tokens) * r.model.ITL)
}

// finish ends a request. It reports whether that changes what can be planned.
func (s *Scheduler) finish(id RequestID) bool {
	r := s.requests[id]
	if r == nil {
		return false
	}
	e := r.engine
	s.forget(r)
	return e == nil || len(e.requests) == 0 || len(r.model.queue) > 0
}

// forget removes a request from wherever it is.
func (s *Scheduler) forget(r *request) {
	m := r.model
	m.lastUsed = s.now
	m.usedUntil = s.now.Add(s.cfg.Keep * time.Duration(min(1+m.total, maxKeeps)))
	m.fair.leave(r.share, s.now)
	for _, e := range m.engines {
		e.awaitsRoom = false
	}
	if r.queued {
		m.queue = without(m.queue, r)
	}
	if e := r.engine; e != nil {
		e.worker.advanceClocks(s.now)
		r.recordEnd(s.now)
		e.requests = without(e.requests, r)
		if e.idle() {
			e.limit = 0
		}
		e.finished++
		e.worker.inFlight--
		e.worker.lastUsed = s.now
	}
	delete(s.requests, r.Request)
	m.requests--
	if m.requests == 0 {
		s.updateActive(m)
	}
}

func (s *Scheduler) refuse(r *request, why work.Reason, after time.Duration) {
	s.forget(r)
	s.emit(Refuse{r.Request, why, after})
}

// rejectStale refuses the queued requests of a broken model, and those that have waited too long.
func (s *Scheduler) rejectStale(m *model) {
	for len(m.queue) > 0 && m.brokenUntil > s.now {
		s.refuse(m.queue[0], m.brokenReason(), m.brokenUntil.Sub(s.now))
	}
	patience, from := cmp.Or(m.Patience, s.cfg.Patience), work.Time(0)
	if m.EngineLimit && (slices.ContainsFunc(m.engines, func(e *engine) bool { return e.serves() && !e.open() }) ||
		m.fair.lastStart != 0 && !s.reached(m.fair.lastStart.Add(patience))) {
		return // Without the limit these requests would wait inside the engine.
	}
	if m.Patience == 0 && len(m.queue) > 0 {
		from = s.startsProgressed(m)
	}
	for i := 0; patience > 0 && i < len(m.queue); {
		r, limit := m.queue[i], patience
		if r.Load {
			limit += m.StartWait
		}
		switch {
		case s.reached(min(max(r.arrived, from), r.arrived.Add(m.StartWait)).Add(limit)):
			s.refuse(r, m.timeoutReason(s.now.Sub(r.arrived).Round(time.Second)), patience)
		case r.Load:
			i++
		default: // The others arrived later.
			return
		}
	}
}

func (m *model) timeoutReason(waited time.Duration) work.Reason {
	switch {
	case slices.ContainsFunc(m.engines, func(e *engine) bool { return !e.ready && e.want != Cold }):
		return work.Reasonf(work.CodeUnavailable, "model %s has not been ready in %s, and is still starting: try again later, or see its log", m.Name, waited)
	case m.failures > 0:
		return m.brokenReason()
	case m.Parallel > 0 && slices.ContainsFunc(m.engines, func(e *engine) bool { return e.state == Awake && len(e.requests) >= m.Parallel }):
		return work.Reasonf(work.CodeBusy, "model %s was at its limit of %d concurrent requests for %s: try again later, or raise --parallel or --copies", m.Name, m.Parallel, waited)
	}
	return work.Reasonf(work.CodeBusy, "no GPU was free for model %s in %s: try again later, or give the endpoint more GPUs", m.Name, waited)
}
