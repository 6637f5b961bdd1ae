package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// When busy models do not fit in GPU memory together, they are swapped: each is awake for a time slice. A switch is one
// engine's sleep plus the next one's wake. In this file, a slice is always a time slice, never a part of a GPU.
//
// An awake engine has its weights on the GPU, and an asleep one in host memory. A paused engine is asleep with requests
// in flight. A victim is an engine that must give up its GPU memory for a waiting model.

// timeSliceEnd is the earliest time at which a busy engine may be displaced by a model that waits for its memory. The
// time slice begins when the engine wakes (e.Since()).
func (e *engine) timeSliceEnd(now work.Time, waiting waitingModel, switchTime time.Duration) work.Time {
	slice := max(shortSlice, 3*(switchTime-time.Second)) // Slow switches would otherwise saturate the PCIe link.
	if waiting.model.hasReadyEngine() && waiting.canBeOnTime(now.Add(switchTime)) {
		slice = shortSlice // An early pause saves a request, whereas that slice may exceed the TTFT limit.
	}
	if awake, _ := e.countEngines(); awake <= 1 || !e.CanSleepMidRequest {
		slice = switchTime * 3 / 2 // The GPU idles during a switch, so shorter slices would be mostly switching.
		// Allow less than prefillTimeSlice only if the waiting model needs a first token and no request of this engine does.
		if !waiting.wantsFirstToken() || slices.ContainsFunc(e.requests, func(r *request) bool { return r.outputTokens == 0 }) {
			slice = max(slice, prefillTimeSlice)
		}
	}
	return e.Since().Add(max(slice, e.minTimeSliceForPrefill(now)))
}

// minTimeSliceForPrefill is the minimum slice that amortizes repeating the prefill of the engine's requests after a
// pause. Without it, long conversations could spend every slice on prefill and generate nothing.
func (e *engine) minTimeSliceForPrefill(now work.Time) time.Duration {
	tokens := 0
	hasStreams := false
	hasGenerated := false
	emptySlices := 0
	for _, r := range e.requests {
		emptySlices = max(emptySlices, r.timeSlicesWithoutToken)
		tokens += r.PromptTokens + r.outputTokens
		hasStreams = hasStreams || r.stallsAt != 0 // Only a stream has a stallsAt.
		hasGenerated = hasGenerated || r.lastToken > e.Since()
	}

	slice := time.Duration(tokens) * cmp.Or(e.model.tokenTime, defaultTokenTime) / tokensPerStep
	// With a host cache it restores the prompts instead. A model with sliding windows or recurrent layers still computes its
	// answers again (prefix_cache_retention_interval in vLLM's config/cache.py), which takes at most half of this slice.
	if e.offloadMiB > 0 && hasGenerated {
		slice /= 2
	}
	// Attention over a long prompt can take far longer, so each slice that produced no token lengthens the next.
	stretch := time.Duration(min(1+emptySlices, 16))
	slice *= stretch //nolint:durationcheck // stretch is a count.

	if hasStreams && !hasGenerated { // It is still in prefill, so extend the slice to the next report.
		slice = now.Sub(e.Since()) + ReportEvery
	}
	return min(slice, stretch*maxSliceSeconds*time.Second) //nolint:durationcheck // as above
}

// requiredAwakeFraction is the share of the time that the model must be awake to meet its inter-token SLO. For example,
// 20 ms per token with an SLO of 100 ms gives 0.2.
func (m *model) requiredAwakeFraction() float64 {
	return float64(cmp.Or(m.tokenTime, defaultTokenTime)) / float64(m.ITL)
}

// schedulePause sets when a busy engine is paused so that a waiting model can use its memory. delay is the time from
// the pause until that model is awake. The gateway hides a pause from clients by sending them tokens that it has
// buffered.
//
// If switches are cheap, a queued request waits only until the engine's streams have buffered ampleBuffer. Otherwise
// the pause is put off until the waiting model would miss its SLO, since the engine may well finish by then. It never
// comes before the end of the engine's time slice.
func (v *victim) schedulePause(now work.Time, waiting waitingModel, switchTime, delay time.Duration) {
	e := v.engine
	awake, paused := e.countEngines()
	otherSwitches := time.Duration(paused) * switchTime // Engines that are already paused need the PCIe link too.

	// Find the last pause that lets the waiting model meet its SLO, with a safety margin. For example, with a TTFT SLO
	// of 10 s and a delay of 1 s, that is 1 + 2.5 s before its first token is due.
	margin := waiting.model.TTFT / 4
	if waiting.pausedEngine != nil { // Its paused streams must also keep the gap between two tokens within slo.MaxGap.
		margin = max(margin, slo.MaxGap*3/4+otherSwitches)
	}
	lastPauseForSLO := waiting.due.Add(-delay - margin)
	forcedPauseAt := waiting.due.Add(latePenalty)                 // the end of any wait for buffers to fill
	shortestPause := 3*switchTime + otherSwitches/2 + time.Second // the least that the buffers should cover

	// Stop admitting requests shortly before a forced pause, because they would have no buffered tokens.
	v.drainAt = max(v.timeSliceEndsAt, forcedPauseAt.Add(-2*prefillTimeSlice))

	if delay > waiting.model.TTFT { // The SLO is lost anyway, and the pause may be long.
		lastPauseForSLO = waiting.due.Add(-waiting.model.TTFT / 2)
		// On a real GPU with no other awake engine to displace, the victim stays paused while the waiting model starts.
		if awake == 1 && !e.worker.Fake {
			shortestPause = max(shortestPause, delay)
			forcedPauseAt = max(forcedPauseAt, waiting.due.Add(delay/3))
		}
	}

	// Find the first pause that does little harm: the switch is cheap or amortized, and the buffers are ample.
	harmlessPauseAt := e.Since().Add(amortizedSwitches * switchTime)
	if !waiting.wantsFirstToken() {
		// Wait until the victim's streams are as far ahead of their deadlines as the waiting model's are.
		behind := max(waiting.due-e.deadline(), 0)
		harmlessPauseAt = max(harmlessPauseAt, now.Add(time.Duration(float64(behind)*e.model.requiredAwakeFraction())))
	} else if delay < waiting.model.TTFT && switchTime <= typicalRequestTime/2 {
		harmlessPauseAt = now
	}
	harmlessPauseAt = max(harmlessPauseAt, e.nextBufferCheckAt(now, max(ampleBuffer, shortestPause)))

	// Even the pause for the SLO waits until the buffers cover the shortest pause, but not beyond forcedPauseAt.
	lastPauseForSLO = max(lastPauseForSLO, min(e.nextBufferCheckAt(now, shortestPause), forcedPauseAt))
	v.availableAt = max(now, v.timeSliceEndsAt, min(harmlessPauseAt, lastPauseForSLO))

	// A pause costs a second switch, which is wasted if the waiting model is late all the same. But a late answer is
	// better than none, so the pause is not put off if that model has a wait limit of its own.
	canWaitLonger := waiting.pausedEngine == nil && len(waiting.model.queue) > 0 && waiting.model.QueueTimeout <= 0
	if canWaitLonger && delay <= waiting.model.TTFT && !waiting.canBeOnTime(v.availableAt.Add(delay)) {
		v.availableAt = max(v.availableAt, min(harmlessPauseAt, forcedPauseAt))
	}
}

// countEngines returns how many of the slot's engines are awake, and how many are paused. A slot is the range of GPUs
// on which an engine runs, and type engine embeds it.
func (sl slot) countEngines() (awake, paused int) {
	for _, e := range sl.occupants() {
		if e.Desired() == phase.Awake && e.Started() {
			awake++
		} else if e.Desired() == phase.Asleep && !e.idle() {
			paused++
		}
	}
	return awake, paused
}
