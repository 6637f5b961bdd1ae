package serving

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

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

// prefilling returns the oldest request that still needs prefill, or nil.
func (b *batcher) prefilling() *request {
	for _, req := range b.running {
		if !req.prefilled {
			return req
		}
	}
	return nil
}

// decodeTime returns the duration of an uncontended step without prefill.
func (b *batcher) decodeTime() time.Duration {
	tokens, requests := 0, 0
	for _, req := range b.running {
		if req.prefilled {
			tokens += b.sim.contextLength(req)
			requests++
		}
	}
	return b.model.Decode.duration(tokens, requests)
}

// stepTime is decodeTime, slowed by the other busy engines on the GPU.
func (b *batcher) stepTime() time.Duration {
	return time.Duration(float64(b.decodeTime()) * slowdown(b.neighbours))
}

// chunkEnd returns how many of a request's context tokens will be prefilled after the next step.
func (b *batcher) chunkEnd(req *request) int {
	return min(req.cached+cmp.Or(b.model.chunk, 8192), b.sim.contextLength(req))
}

// prefillTime is the time of a step that also prefills a chunk of a prompt. It reads the weights only once.
func (b *batcher) prefillTime(req *request) time.Duration {
	model := b.model
	end := b.chunkEnd(req)
	// Decode.base is the time to read the weights, which decodeTime already includes. The cost of attention grows with
	// the square of the context length.
	prefill := max(model.Prefill.duration(end-req.cached, 1)-work.Seconds(model.Decode.base), 0) +
		work.Seconds(model.attention*float64(end*end-req.cached*req.cached))
	return time.Duration(float64(b.decodeTime()+prefill+req.loadTime) * slowdown(b.neighbours))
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
func (b *batcher) setNeighbours(now work.Time, others int) {
	b.runUntil(now)
	b.generation++
	// A remainder that is rounded to 0 would never end, since runUntil needs time to pass.
	b.prefillLeft = max(time.Duration(float64(b.prefillLeft)*slowdown(others)/slowdown(b.neighbours)), 1)
	b.neighbours = others
}

// add adds a request to the batch.
func (b *batcher) add(now work.Time, req *request) {
	b.runUntil(now)
	b.generation++
	noPrefillRunning := b.prefilling() == nil
	b.running = append(b.running, req)
	if noPrefillRunning && !req.prefilled { // Its prefill starts at once.
		b.at = now
		b.prefillLeft = b.prefillTime(req)
	} else if len(b.running) == 1 { // The engine was idle, so decoding starts now.
		b.at = now
	}
}

// wake starts the engine with a model and an initial batch.
func (b *batcher) wake(now work.Time, model *Model, running []*request) {
	b.generation++
	b.model = model
	b.running = running
	b.at = now
	b.prefillLeft = 0
	if req := b.prefilling(); req != nil {
		b.prefillLeft = b.prefillTime(req)
	}
}

// sleep stops the engine and returns its unfinished requests.
func (b *batcher) sleep(now work.Time) []*request {
	b.runUntil(now)
	b.generation++
	running := b.running
	b.model = nil
	b.running = nil
	return running
}

// next returns when the current prefill step or the first request finishes, or 0 if the batch is empty.
func (b *batcher) next() work.Time {
	if len(b.running) == 0 {
		return 0
	}
	if b.prefilling() != nil {
		return b.at.Add(b.prefillLeft)
	}
	return b.at.Add(time.Duration(b.minRemainingTokens()) * b.stepTime())
}

// minRemainingTokens returns the steps until the first request finishes.
func (b *batcher) minRemainingTokens() int {
	remaining := b.running[0].Output - b.running[0].generated
	for _, req := range b.running {
		remaining = min(remaining, req.Output-req.generated)
	}
	return remaining
}

// runUntil simulates the engine up to now. Consecutive decode steps are computed together.
func (b *batcher) runUntil(now work.Time) {
	for len(b.running) > 0 && b.at < now {
		if req := b.prefilling(); req != nil {
			if b.at.Add(b.prefillLeft) > now {
				b.prefillLeft -= time.Duration(now - b.at)
				b.at = now
				return
			}
			// The prefill step ends. It caches one chunk of req's prompt, and gives each prefilled request one token.
			b.at = b.at.Add(b.prefillLeft)
			req.cached = b.chunkEnd(req)
			req.loadTime = 0
			req.prefilled = req.cached == b.sim.contextLength(req)
			for _, x := range b.running {
				if x.prefilled {
					b.emit(x, b.at, 0 /* interval */, 1 /* token */)
				}
			}
			if next := b.prefilling(); next != nil {
				b.prefillLeft = b.prefillTime(next)
			}
			b.removeFinished()
			continue
		}
		// Only decoding is left. Run all the steps that end by now, but stop when the first request finishes.
		interval := b.stepTime()
		n := min(b.minRemainingTokens(), int(time.Duration(now-b.at)/interval))
		if n == 0 {
			return
		}
		for _, req := range b.running {
			b.emit(req, b.at.Add(interval), interval, n)
		}
		b.at = b.at.Add(time.Duration(n) * interval)
		b.removeFinished()
	}
	if len(b.running) == 0 {
		b.at = max(b.at, now)
	}
}

// emit delivers n tokens of a request at equal intervals.
func (b *batcher) emit(req *request, at work.Time, interval time.Duration, n int) {
	req.generated += n
	req.addTokens(&b.sim.objectives, at, interval, n, b.sim.scoreboard)
	req.client.receive(at.Sub(req.arrival), interval, n)
}

// removeFinished completes the requests that have all their tokens.
func (b *batcher) removeFinished() {
	b.running = slices.DeleteFunc(b.running, func(req *request) bool {
		if req.generated < req.Output {
			return false
		}
		b.cache.release(req)
		b.sim.finish(req, true) // The response is complete.
		b.sim.ended = append(b.sim.ended, req)
		return true
	})
}
