package serving

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// This file adds answers of several minutes to TestSettingsCompose, and checks what the manual promises beside them.

const (
	pinWaitBeyondStart = 30 * time.Second
	shortRequest       = 20 * time.Second
)

// drawLongAnswers gives half of the servers a few long answers for each pin. Most begin just before another model's
// first request, which is when a pin may have to restart.
func (d *settingsDraw) drawLongAnswers(seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 114))
	if rng.IntN(2) == 0 {
		return
	}
	var long []workload.LLMRequest
	for i := range d.models {
		for other := range d.models {
			at := leadIn + time.Duration(rng.Int64N(int64(settingsLength)))
			first := slices.IndexFunc(d.traffic.Requests, func(r workload.LLMRequest) bool { return r.Model == other })
			if other != i && first >= 0 {
				at = d.traffic.Requests[first].At - oneOf(rng, -time.Second, time.Second, time.Minute)
			}
			if d.traffic.Models[i].pinnedCopies() > 0 && at > leadIn+d.models[i].pinnedAt && rng.IntN(2) == 0 {
				r := workload.LLMRequest{At: at, Model: i, Prompt: 100, Output: 8000 + rng.IntN(8000)}
				d.traffic.Models[i].truncate(&r)
				long = append(long, r)
			}
		}
	}
	d.traffic.Requests = append(d.traffic.Requests, long...)
	workload.SortByTime(d.traffic.Requests)
}

// dispatch is when a request was sent to an engine.
type dispatch struct {
	at     work.Time
	engine *simEngine
}

func (r *settingsRun) noteDispatch(now work.Time, c event.DispatchRequest) {
	r.dispatches[r.requests[c.Request]] = dispatch{at: now, engine: r.workers[c.Worker].engines[c.Engine]}
}

func (r *settingsRun) isPinnedAt(model int, at work.Time) bool {
	return r.draw.traffic.Models[model].pinnedCopies() > 0 && at >= epoch.Add(leadIn+r.draw.models[model].pinnedAt)
}

// metLongAnswer reports whether a pin still had a long request shortly before another model's request failed.
func (r *settingsRun) metLongAnswer(failed *request) bool {
	end := r.endOf(failed)
	return slices.ContainsFunc(r.requests, func(x *request) bool {
		sent := r.dispatches[x].at
		isLong := sent != 0 && x.lastToken.Sub(sent) >= shortRequest
		return x.Model != failed.Model && isLong && r.isPinnedAt(x.Model, end) && sent < end && x.lastToken > end.Add(-time.Minute)
	})
}

// noteArrival remembers a request that finds its model with half of an engine's slots or KV cache in use. It may wait for
// that alone.
func (r *settingsRun) noteArrival(req *request) {
	r.metLoad[req] = slices.ContainsFunc(r.engines, func(e *simEngine) bool {
		if e.spec != &r.traffic.Models[req.Model] || e.cache == nil {
			return false
		}
		held, tokens := slices.Concat(e.running, e.backlog), 0
		for _, x := range held {
			tokens += x.Prompt + x.generated
		}
		return 2*len(held) >= cmp.Or(e.spec.Parallel, maxSeqs) || 2*tokens >= e.cache.tokens
	})
}

// checkPinWaits finds a time in which a pin that had answered before took none of its waiting requests, for longer than
// pinWaitBeyondStart and any start. It leaves out the restarts that give the pin itself a larger KV cache.
func (r *settingsRun) checkPinWaits(model int) string {
	var sent []dispatch
	for _, req := range r.requests {
		if x, ok := r.dispatches[req]; ok && req.Model == model && r.isPinnedAt(model, x.at) {
			sent = append(sent, x)
		}
	}
	slices.SortStableFunc(sent, func(a, b dispatch) int { return cmp.Compare(a.at, b.at) })
	for _, req := range r.requests {
		next, _ := slices.BinarySearchFunc(sent, req.arrival, func(x dispatch, at work.Time) int { return cmp.Compare(x.at, at) })
		if req.Model != model || next == 0 || next == len(sent) || r.metLoad[req] || r.grew[sent[next-1].engine] {
			continue
		}
		limit := pinWaitBeyondStart
		if e := sent[next].engine; e != sent[next-1].engine {
			limit += e.startTime
		}
		if wait := sent[next].at.Sub(req.arrival); wait > limit {
			return fmt.Sprintf("a pin took no request: %d at %s, for %s", model, sinceTraffic(req.arrival), wait.Round(time.Second))
		}
	}
	return ""
}
