package serving

import (
	"cmp"
	"slices"
	"sort"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// epoch is the start of virtual time. It is not 0, which means "never" to the scheduler.
const epoch = work.Time(time.Second)

// request is the state of one simulated inference request.
type request struct {
	meter
	*workload.LLMRequest
	client    relay
	engine    *simEngine // nil until it is routed
	id        int
	prefilled bool
	generated int // output tokens
	reported  int // output tokens that the scheduler knows of
	finished  bool

	loadTime time.Duration // time before prefill, to load its adapter or its prefix from host memory
	cached   int           // tokens of its prompt that are in the KV cache
}

// batcher simulates one engine's continuous batching. Each step prefills a chunk of the oldest pending prompt, if
// any, and decodes one token for each prefilled request. All policies use it.
type batcher struct {
	model       *Model
	running     []*request
	at          work.Time     // simulated up to this time
	prefillLeft time.Duration // remainder of the current prefill step
	sim         *simulation
	generation  uint64 // incremented on each change, to invalidate scheduled events

	cache      *kvCache // nil if the policy's KV cache is not modelled
	neighbours int      // other busy engines on the same GPU
}

// simulation is the policy-independent state of a run: clock, arrivals and results.
type simulation struct {
	scoreboard
	costs      Costs
	events     eventQueue
	now        work.Time
	traffic    *Traffic
	objectives Objectives
	requests   []*request             // all that have arrived, by ID
	sent       int                    // index of the next of Traffic.Requests
	followUps  []*workload.LLMRequest // closed-loop clients' next requests, in time order
	ended      []*request             // finished, but not yet reported to the scheduler
	unfinished int
	warm       int  // requests after the warm-up
	aborted    bool // the run ended early
}

func newSimulation(t *Traffic, c Costs, o Objectives) simulation {
	early := sort.Search(len(t.Requests), func(i int) bool { return t.Requests[i].At >= t.From+o.WarmUp })
	return simulation{scoreboard: scoreboard{kinds: map[string]*slo.Tally{}}, now: epoch, traffic: t, costs: c, objectives: o, unfinished: len(t.Requests), warm: len(t.Requests) - early}
}

// runPolicy is the event loop of a policy that reacts only to arrivals and to its own events.
func (l *simulation) runPolicy(batchers []*batcher, arrive func(*request), handle func(event)) Score {
	for {
		at := earliest(l.events.next(), l.nextArrival())
		if !l.shouldContinue(at) {
			return l.result(batchers)
		}
		l.now = at
		if at == l.nextArrival() {
			arrive(l.takeArrival(at))
		} else {
			handle(l.events.pop())
		}
	}
}

// finish records a request's result, and schedules its client's follow-up.
func (l *simulation) finish(a *request, complete bool) {
	a.finished = true
	l.unfinished--
	if a.Next != nil && l.now.Sub(epoch)+a.Next.At < l.traffic.Closes {
		next := *a.Next
		next.At += l.now.Sub(epoch)
		l.followUps = slices.Insert(l.followUps, sort.Search(len(l.followUps), func(i int) bool { return l.followUps[i].At > next.At }), &next)
		l.unfinished++
	}
	l.recordSLO(a, complete)
	if complete {
		l.scoreboard.record(&a.meter)
		return
	}
	l.failed++
	l.scoreboard.record(&meter{arrival: a.arrival})
}

// nextArrival returns the time of the next request, or 0 if there is none.
func (l *simulation) nextArrival() (at work.Time) {
	if l.sent < len(l.traffic.Requests) {
		at = epoch.Add(l.traffic.Requests[l.sent].At)
	}
	if len(l.followUps) > 0 {
		at = earliest(at, epoch.Add(l.followUps[0].At))
	}
	return at
}

// takeArrival starts the request that is due now.
func (l *simulation) takeArrival(now work.Time) *request {
	a := &request{id: len(l.requests), meter: meter{arrival: now}}
	if len(l.followUps) > 0 && epoch.Add(l.followUps[0].At) <= now {
		a.LLMRequest = l.followUps[0]
		l.followUps = l.followUps[1:]
	} else {
		a.LLMRequest = &l.traffic.Requests[l.sent]
		l.sent++
	}
	m := &l.traffic.Models[a.Model]
	a.client.TTFT = cmp.Or(m.ttft, l.objectives.TTFT)
	a.client.ITL = cmp.Or(m.itl, l.objectives.ITL)
	l.requests = append(l.requests, a)
	return a
}

// shouldContinue reports whether to process an event at the given time. It aborts a run that is cancelled, can
// reach none of its goals, or is still busy an hour after the last arrival.
func (l *simulation) shouldContinue(at work.Time) bool {
	n, o := len(l.traffic.Requests), l.objectives
	mayAttain := o.Goal > 0 && float64(l.scoreboard.recorded)-l.attained <= (1-o.Goal)*float64(n)
	mayBeGood := o.GoodGoal > 0 && float64(l.bad) <= (1-o.GoodGoal)*float64(l.warm)
	l.aborted = o.Goal+o.GoodGoal > 0 && !mayAttain && !mayBeGood || l.traffic.Until == 0 && at > epoch.Add(max(l.traffic.Requests[n-1].At, l.traffic.Closes)+time.Hour)
	l.aborted = l.aborted || o.Cancelled != nil && o.Cancelled() != nil
	if l.aborted {
		return false
	}
	return l.unfinished > 0 && at != 0 && (l.traffic.Until == 0 || at <= epoch.Add(l.traffic.Until))
}

// result returns the score. Unfinished requests count with their progress so far.
func (l *simulation) result(batchers []*batcher) Score {
	if l.unfinished == 0 || l.aborted {
		s := l.score()
		s.Stopped = l.aborted
		return s
	}
	end := epoch.Add(l.traffic.Until)
	for _, m := range batchers {
		m.runUntil(end)
	}
	for _, a := range l.requests {
		if !a.finished {
			a.last = end
			l.scoreboard.record(&a.meter)
			if l.traffic.Until == 0 { // Its policy has no way left to serve it.
				l.failed++
				l.recordSLO(a, false)
			}
		}
	}
	return l.score()
}

// context returns the context length for a request's next token.
func (l *simulation) context(a *request) int {
	n := a.Prompt + a.generated
	if l.traffic.Context > 0 {
		n = min(n, l.traffic.Context)
	}
	return n
}

// countSwitch counts a model switch, except during the lead-in.
func (l *simulation) countSwitch(now work.Time) {
	if now >= epoch.Add(l.traffic.From) {
		l.switches++
	}
}

// prefilling returns the oldest request that still needs prefill, or nil.
func (m *batcher) prefilling() *request {
	for _, a := range m.running {
		if !a.prefilled {
			return a
		}
	}
	return nil
}

// decodeTime returns the duration of an uncontended step without prefill.
func (m *batcher) decodeTime() time.Duration {
	tokens, requests := 0, 0
	for _, a := range m.running {
		if a.prefilled {
			tokens += m.sim.context(a)
			requests++
		}
	}
	return m.model.Decode.duration(tokens, requests)
}

func (m *batcher) stepTime() time.Duration {
	return time.Duration(float64(m.decodeTime()) * slowdown(m.neighbours))
}

// chunkEnd is how much of a prompt is computed after the next step.
func (m *batcher) chunkEnd(a *request) int {
	return min(a.cached+cmp.Or(m.model.chunk, 8192), m.sim.context(a))
}

// prefillTime is the time of a step that also prefills a chunk of a prompt. It reads the weights only once.
func (m *batcher) prefillTime(a *request) time.Duration {
	x, end := m.model, m.chunkEnd(a)
	prefill := max(x.Prefill.duration(end-a.cached, 1)-seconds(x.Decode.base), 0) + seconds(x.attention*float64(end*end-a.cached*a.cached))
	return time.Duration(float64(m.decodeTime()+prefill+a.loadTime) * slowdown(m.neighbours))
}

// slowdown returns the factor by which other busy engines on its GPU slow an engine. Without MPS, processes are
// time-sliced (sglang-omni pull request 986). The 10 % overhead is an assumption.
func slowdown(others int) float64 {
	if others == 0 {
		return 1
	}
	return 1.1 * float64(1+others)
}

// setNeighbours changes the number of competing engines, and rescales the current prefill step.
func (m *batcher) setNeighbours(now work.Time, others int) {
	m.runUntil(now)
	m.generation++
	m.prefillLeft = time.Duration(float64(m.prefillLeft) * slowdown(others) / slowdown(m.neighbours))
	m.neighbours = others
}

// add adds a request to the batch.
func (m *batcher) add(now work.Time, a *request) {
	m.runUntil(now)
	m.generation++
	idle := m.prefilling() == nil
	m.running = append(m.running, a)
	if idle && !a.prefilled {
		m.at = now
		m.prefillLeft = m.prefillTime(a)
	} else if len(m.running) == 1 {
		m.at = now
	}
}

// wake starts the engine with a model and an initial batch.
func (m *batcher) wake(now work.Time, x *Model, running []*request) {
	m.generation++
	m.model = x
	m.running = running
	m.at = now
	m.prefillLeft = 0
	if a := m.prefilling(); a != nil {
		m.prefillLeft = m.prefillTime(a)
	}
}

// sleep stops the engine and returns its unfinished requests.
func (m *batcher) sleep(now work.Time) []*request {
	m.runUntil(now)
	m.generation++
	running := m.running
	m.model = nil
	m.running = nil
	return running
}

// next returns when the current prefill step or the first request finishes, or 0 if the batch is empty.
func (m *batcher) next() work.Time {
	if len(m.running) == 0 {
		return 0
	}
	if m.prefilling() != nil {
		return m.at.Add(m.prefillLeft)
	}
	return m.at.Add(time.Duration(m.minRemainingTokens()) * m.stepTime())
}

// minRemainingTokens returns the steps until the first request finishes.
func (m *batcher) minRemainingTokens() int {
	least := m.running[0].Answer - m.running[0].generated
	for _, a := range m.running {
		least = min(least, a.Answer-a.generated)
	}
	return least
}

// runUntil simulates the engine up to now. Consecutive decode steps are computed together.
func (m *batcher) runUntil(now work.Time) {
	for len(m.running) > 0 && m.at < now {
		if a := m.prefilling(); a != nil {
			if m.at.Add(m.prefillLeft) > now {
				m.prefillLeft -= time.Duration(now - m.at)
				m.at = now
				return
			}
			m.at = m.at.Add(m.prefillLeft)
			a.cached = m.chunkEnd(a)
			a.loadTime = 0
			a.prefilled = a.cached == m.sim.context(a)
			for _, x := range m.running {
				if x.prefilled {
					m.emit(x, m.at, 0, 1)
				}
			}
			if b := m.prefilling(); b != nil {
				m.prefillLeft = m.prefillTime(b)
			}
			m.removeFinished()
			continue
		}
		every := m.stepTime()
		n := min(m.minRemainingTokens(), int(time.Duration(now-m.at)/every))
		if n == 0 {
			return
		}
		for _, a := range m.running {
			m.emit(a, m.at.Add(every), every, n)
		}
		m.at = m.at.Add(time.Duration(n) * every)
		m.removeFinished()
	}
	if len(m.running) == 0 {
		m.at = max(m.at, now)
	}
}

// emit delivers n tokens of a request at equal intervals.
func (m *batcher) emit(a *request, at work.Time, every time.Duration, n int) {
	a.generated += n
	a.addTokens(m.sim.objectives, at, every, n, &m.sim.scoreboard)
	a.client.receive(at.Sub(a.arrival), every, n)
}

// removeFinished completes the requests that have all their tokens.
func (m *batcher) removeFinished() {
	m.running = slices.DeleteFunc(m.running, func(a *request) bool {
		if a.generated < a.Answer {
			return false
		}
		m.cache.release(a)
		m.sim.finish(a, true)
		m.sim.ended = append(m.sim.ended, a)
		return true
	})
}
