package schedule

import (
	"cmp"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Requests wait in the gateway, not in an engine whose KV cache is full. Here they take fair turns, can go to another
// replica, and show that the cache is too small.

// kvTokens is the size of the engine's KV cache. One of unknown size is never full by estimate.
func (e *engine) kvTokens() int {
	m := &e.model.Memory
	if m.LeftToEngine(e.kvMiB) {
		return max(m.Tokens(e.kvMiB), 4096) // llama.cpp's --fit-ctx
	}
	return cmp.Or(m.Tokens(cmp.Or(e.kvMiB, m.UserKVMiB)), math.MaxInt32)
}

func (r *request) cacheTokens() int { return r.model.Memory.CacheTokens(r.Prompt + r.tokens) }

// heldTokens estimates the KV cache that the engine's requests hold.
func (e *engine) heldTokens() (sum int) {
	for _, r := range e.requests {
		sum += r.cacheTokens()
	}
	return sum
}

// cacheFull leaves a tenth for the running requests to grow, or the engine would preempt them.
func (e *engine) cacheFull() bool {
	return e.awaitsRoom || e.model.corrected(e.heldTokens()) > e.kvTokens()/10*9
}

// wouldOverflow reports whether another request could fail all those of an engine that cannot preempt any. Prompts get a
// margin for the error of their estimate. Agents allow far longer answers than they get, so those are bounded.
func (e *engine) wouldOverflow(next *request) bool {
	const usualAnswer, longAnswer = 512, 4096
	if !e.model.Memory.Overflows || e.idle() {
		return false
	}
	sum := 0
	for _, r := range append(slices.Clip(e.requests), next) {
		sum += r.Prompt*3/2 + max(r.tokens, min(cmp.Or(r.Answer, usualAnswer), longAnswer))
	}
	return sum > e.kvTokens()
}

func (e *engine) serves() bool {
	return e.state == Awake && e.want == Awake && e.usable() && !e.draining
}

// open reports whether the engine takes another request now.
func (e *engine) open() bool {
	n := len(e.requests)
	return e.serves() && n < cmp.Or(e.model.Parallel, math.MaxInt) && n < cmp.Or(e.limit, math.MaxInt) && !e.cacheFull()
}

// recordUsage corrects the estimate of an engine's load, which knows neither its tokenizer nor the prefixes that
// requests share. It reports whether requests are queued.
func (s *Scheduler) recordUsage(ev Usage) bool {
	const smallBatch = 8
	e := s.engine(ev.Worker, ev.Model)
	if e == nil || !e.serves() {
		return false
	}
	m, running := e.model, max(len(e.requests)-ev.Waiting, 0)
	held := e.heldTokens()
	if m.Memory.KVBytesPerToken == 0 && e.kvMiB > 0 && ev.KV > 0.25 && held > 0 && running > 0 { // Its files cannot be read, as in an image.
		m.kvBytes = int64(ev.KV*float64(e.kvMiB<<20)) * int64(e.width*len(e.requests)) / int64(held*running)
		m.minKVMiB = max(m.minKVMiB, e.kvMiB) // So much is known to hold its context.
		m.restoreLearned()
	}
	e.reportsFull = ev.KV > 0.8 && ev.Waiting > 0
	if ev.Waiting == 0 && ev.KV > 0 && held > e.kvTokens()/4 {
		m.kvError += (min(ev.KV*float64(e.kvTokens())/float64(held), 2) - 1 - m.kvError) / 4
	}
	switch {
	case m.fast && m.computeShare() > 1 && running > 2*smallBatch && m.Patience == 0: // A larger batch would make all streams late.
		e.limit = running - running/16
	case ev.Waiting > 0: // Its own queue need only last until the next reports.
		e.limit = running + max(2*e.finished, smallBatch)
	case len(m.queue) > 0 && e.limit > 0:
		e.limit = running + max(3*e.finished, smallBatch)
	default:
		e.limit = 0
	}
	e.finished, e.reportsUsage = 0, true
	return len(m.queue) > 0
}

// shed refuses the requests that an overloaded model cannot answer in time, so that it can answer the others. A model is
// overloaded once several requests are queued behind its full engines, one has missed its SLO there, and no more
// capacity is coming. That is never concluded from estimates alone, nor if the user has chosen how requests wait.
func (s *Scheduler) shed(m *model) {
	const burst = 8
	if len(m.queue) == 0 || m.Patience != 0 || m.Parallel > 0 && !m.EngineLimit || !slices.ContainsFunc(m.engines, (*engine).serves) {
		return
	}
	var ready work.Time
	onset := m.TTFT
	if 2*len(m.queue) < m.requests { // A queue that is shorter than the batch may be a burst that passes.
		onset *= 3
	}
	for _, e := range m.engines {
		if !e.ready || e.serves() && !e.reportsUsage {
			return
		}
		start := m.timesOn(e.worker).Start
		ready = max(ready, e.readyAt.Add(start/2))
		if m.Memory.Elastic() && e.awakeFootprint() < e.worker.capacity()*2/3 {
			onset = max(onset, m.TTFT+2*start) // A larger cache may yet come.
		}
	}
	for len(m.queue) > 0 {
		r, wait := m.queue[0], onset
		if s.now < m.shedsUntil {
			wait = m.TTFT / 3 // Its prefill and the engine's queue take time too.
		} else if len(m.queue) < burst {
			return
		}
		if r.Load || r.arrived < ready { // The backlog of a start says nothing about load.
			return
		}
		if !s.reached(r.arrived.Add(wait)) {
			return
		}
		m.shedsUntil = s.now.Add(m.TTFT)
		s.refuse(r, work.Reasonf(work.CodeBusy, "model %s is overloaded: with %d running and %d queued, this request would miss its TTFT limit of %s: "+
			"try again later, raise --copies, or set --wait-timeout to queue instead", m.Name, m.requests-len(m.queue), len(m.queue), m.TTFT), m.TTFT)
	}
}
