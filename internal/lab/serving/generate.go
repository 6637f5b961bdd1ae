package serving

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// This file is what an awake engine does with its requests.

// advance simulates an awake engine up to now. As vLLM's scheduler does (v1/core/sched/scheduler.py), it then
// preempts the newest requests if the KV cache has run out, and admits waiting ones in order.
func (cl *cluster) advance(e *simEngine) {
	e.runUntil(cl.now)
	if e.reportIsDue(cl.now) {
		e.lastReported = cl.now
		cl.report(e.running)
	} else {
		cl.reportFirstTokens(e.running)
	}

	// size and free are in tokens of KV cache. The prefix that all requests share is counted once.
	size := func(req *request) int { return e.cache.size(req, cl.contextLength(req)) }
	free := e.cache.tokens - e.cache.memory.CacheTokens(e.cache.sharedPrefixTokens)
	for _, req := range e.running {
		free -= size(req)
	}

	// Preempt the newest requests until the rest fit.
	for last := len(e.running) - 1; free < 0 && last > 0; last-- {
		req := e.running[last]
		e.cache.release(req)
		e.running = e.running[:last]
		e.backlog = slices.Insert(e.backlog, 0, req)
		free += size(req)
	}

	// Admit waiting requests in order. An empty batch takes the next request whatever its size.
	for len(e.backlog) > 0 && (len(e.running) == 0 || size(e.backlog[0]) <= free && e.hasSlot(e.backlog[0])) {
		free -= size(e.backlog[0])
		cl.admit(e)
	}
	e.cache.gpu.trim(free) // The prefix cache keeps only the space that running requests leave.

	// Report the engine's metrics at most once a second.
	if !cl.isBaseline && cl.now >= e.lastPolled.Add(time.Second) {
		e.lastPolled = cl.now
		usage := event.EngineUsage{
			Worker:         e.worker.ID,
			EngineName:     e.startCmd.EngineName,
			KVCacheUsage:   1 - float64(free)/float64(e.cache.tokens),
			QueuedInEngine: len(e.backlog),
		}
		if i := slices.Index(e.running, e.prefilling()); i >= 0 { // Requests behind a prefill are still in vLLM's queue.
			usage.QueuedInEngine += len(e.running) - i - 1
		}
		cl.post(usage)
	}

	e.generation++ // Invalidate the event that scheduleNext scheduled before.
	cl.scheduleNext(e)
	cl.shareCompute(e)
}

// admit moves an engine's first waiting request into its batch.
func (cl *cluster) admit(e *simEngine) {
	req := e.backlog[0]
	e.backlog = e.backlog[1:]
	req.loadTime = cl.costs.scaleTransfer(e.cache.acquire(req, cl.contextLength(req)))
	if e.spec.Memory.AdaptersMiB > 0 {
		req.loadTime += e.useAdapter(req.Model, cl.now)
	}
	// Measure how much of a conversation's history missed the prefix cache.
	if previousTurn := cl.lastTurn[req.Session]; req.Session != 0 && req.generated == 0 {
		cl.lastTurn[req.Session] = req
		if previousTurn != nil && previousTurn.finished {
			history := min(previousTurn.Prompt+previousTurn.Output, req.Prompt-1)
			cl.historyTokens += history
			cl.recomputedTokens += max(history-req.cached, 0)
		}
	}
	e.add(cl.now, req)
}

// setBuffering sets whether the gateway buffers a request's tokens from now on.
func (cl *cluster) setBuffering(req *request, buffering bool) {
	e := req.engine
	awake := e != nil && e.model != nil
	if awake {
		e.runUntil(cl.now)
	}
	req.client.buffering = buffering
	if awake {
		cl.advance(e)
	}
}

// maxSeqs is the limit of concurrent requests that package engine assumes for vLLM.
const maxSeqs = 256

// hasSlot reports whether the batch can take one more request and its LoRA adapter.
func (e *simEngine) hasSlot(req *request) bool {
	adapters := []int{req.Model}
	for _, x := range e.running {
		if !slices.Contains(adapters, x.Model) {
			adapters = append(adapters, x.Model)
		}
	}
	return len(e.running) < cmp.Or(e.spec.Parallel, maxSeqs) && len(adapters) <= cost.AdapterSlots
}

// shareCompute slows an engine and its neighbours, each by the number of working engines on its busiest GPU.
func (cl *cluster) shareCompute(changed *simEngine) {
	for _, g := range changed.gpus {
		for _, e := range g.engines {
			if e.model == nil { // The engine is not awake.
				continue
			}
			if others := e.workingNeighbours(); e.neighbours != others {
				e.setNeighbours(cl.now, others)
				cl.report(e.running)
				cl.scheduleNext(e)
			}
		}
	}
}

func (e *simEngine) workingNeighbours() (maxBusy int) {
	for _, g := range e.gpus {
		n := 0
		for _, x := range g.engines {
			if x != e && len(x.running) > 0 {
				n++
			}
		}
		maxBusy = max(maxBusy, n)
	}
	return maxBusy
}

// scheduleNext schedules an engine's next event. Tokens are reported at least once a second, and at the gateway's
// interval while they are being buffered.
func (cl *cluster) scheduleNext(e *simEngine) {
	at := e.next() // 0 if the batch is empty
	if at == 0 && len(e.backlog) > 0 {
		at = cl.now
	}
	interval := time.Second
	if len(e.running) > 0 && e.running[0].client.buffering {
		interval = schedule.ReportEvery
	}
	if at != 0 {
		cl.events.add(simEvent{at: min(at, cl.now.Add(interval)), engine: e, generation: e.generation})
	}
}

// useAdapter returns the time to load an adapter, if it is not loaded. As in the real gateway, an adapter is
// evicted after cost.AdapterTTL without use, or once cost.MaxLoadedAdapters others have been used more recently.
func (e *simEngine) useAdapter(adapter int, now work.Time) time.Duration {
	if e.adapters == nil {
		e.adapters = map[int]work.Time{}
	}
	lastUsed, wasLoaded := e.adapters[adapter]
	usedMoreRecently := 0
	for _, t := range e.adapters {
		if t > lastUsed {
			usedMoreRecently++
		}
	}
	e.adapters[adapter] = now
	if wasLoaded && usedMoreRecently < cost.MaxLoadedAdapters && now.Sub(lastUsed) < cost.AdapterTTL {
		return 0
	}
	return adapterLoad
}

// report notifies the scheduler of new tokens and finished requests.
func (cl *cluster) report(running []*request) {
	for i := 0; i < len(running) && !cl.isBaseline; i++ {
		cl.reportTokens(running[i])
	}
	for _, req := range cl.ended {
		cl.reportTokens(req)
		cl.post(event.RequestFinished{Request: event.RequestID(req.id)})
	}
	cl.ended = cl.ended[:0]
}

// reportIsDue reports whether the scheduler hears of the running requests' tokens now. The gateway reports a stream at
// most every schedule.ReportEvery (openai/pacer.go), but its first token at once.
func (e *simEngine) reportIsDue(now work.Time) bool {
	return now >= e.lastReported.Add(schedule.ReportEvery) ||
		slices.ContainsFunc(e.running, func(req *request) bool { return req.client.buffering })
}

// reportFirstTokens is report for the requests that the scheduler has no token of.
func (cl *cluster) reportFirstTokens(running []*request) {
	for _, req := range running {
		if req.reported == 0 && !cl.isBaseline {
			cl.reportTokens(req)
		}
	}
	cl.report(nil)
}

func (cl *cluster) reportTokens(req *request) {
	if req.generated > req.reported {
		cl.post(event.TokensGenerated{
			Request:  event.RequestID(req.id),
			Tokens:   req.generated - req.reported,
			Buffered: req.client.timeUntilStall(cl.now.Sub(req.arrival)),
		})
		req.reported = req.generated
	}
}
