package modelhistory

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// A model retains at most maxSpans spans. They are deleted once it has had no engine for spanRetention.
const (
	maxSpans      = 1000
	spanRetention = time.Hour
)

// The states of a span.
const (
	starting = "starting"
	waking   = "waking"
	awake    = "awake"
)

type engineID struct {
	worker uint64
	name   string
}

// span is a period that one inference engine spent in one state. To is zero while the period lasts.
type span struct {
	apitype.ModelSpan
	engine engineID
}

// within reports whether the span is still open, or ended less than period ago.
func (s *span) within(period time.Duration) bool { return s.To.IsZero() || time.Since(s.To) < period }

// overlap is how much of an interval lies in the span.
func (s *span) overlap(from, to time.Time) time.Duration {
	// Both are offsets from the start of the interval. An open span lasts to its end.
	begin := max(s.From.Sub(from), 0)
	end := min(cmp.Or(s.To, to).Sub(from), to.Sub(from))
	return max(end-begin, 0)
}

// stateOf returns the span state of an engine, taking any transition in progress into account. It returns "" for an
// engine that is not running or is stopping.
func stateOf(s protocol.Status) string {
	switch p := s.Phase(); p {
	case phase.Stopping, phase.Stopped:
		return ""
	case phase.Starting, phase.Waking, phase.Serving:
		return p.String()
	}
	return string(phase.Asleep)
}

// Observe records the states of a worker's engines. It is the endpoint.Options.OnReport callback.
func (h *History) Observe(worker endpoint.Task, engines []protocol.Status) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()

	// Close the spans of this worker's engines that have changed state or are gone.
	for id, s := range h.openSpans { // map order is irrelevant: the spans are independent
		unchanged := func(e protocol.Status) bool { return e.ReplicaName == id.name && stateOf(e) == s.State }
		if id.worker == worker.ID.Task && !slices.ContainsFunc(engines, unchanged) {
			s.To = now
			delete(h.openSpans, id)
		}
	}

	// Open a span for each running engine that has none.
	for _, e := range engines {
		s := &span{
			apitype.ModelSpan{Model: event.ModelOf(e.ReplicaName), State: stateOf(e), From: now},
			engineID{worker.ID.Task, e.ReplicaName},
		}
		if s.State == "" || h.openSpans[s.engine] != nil {
			continue
		}
		for i, id := range worker.Devices {
			// A DeviceCount of 0 means that the engine uses all of the worker's GPUs.
			if e.DeviceCount == 0 || e.FirstDevice <= i && i < e.FirstDevice+e.DeviceCount {
				s.Devices = append(s.Devices, id)
			}
		}
		if s.State == awake {
			delete(h.unserved, s.Model)
		}
		s.Why = h.phases[s.engine].why
		h.openSpans[s.engine] = s
		h.spans[s.Model] = appendBounded(h.spans[s.Model], s, maxSpans)
	}
}

// breakDownLatency splits a request's latency by the states of its engine. If it was never assigned one, all engines of
// its model count, and their spans may overlap.
//
// The time until the request was sent to the engine is divided into starting, waking, and queueing, which is the rest.
// After that, any time in which the engine was not awake counts as paused.
func breakDownLatency(r *apitype.ModelRequest, u openai.Usage, spans []*span, now time.Time) {
	sent := cmp.Or(u.Sent, now)
	var start, wake, paused time.Duration
	for _, s := range spans {
		endedEarlier := s.To.Before(u.Began) && !s.To.IsZero()
		otherEngine := u.Engine != "" && s.engine != (engineID{u.Worker, u.Engine})
		if endedEarlier || s.State == awake || otherEngine {
			continue
		}
		paused += s.overlap(sent, now)
		switch s.State {
		case starting:
			start += s.overlap(u.Began, sent)
		case waking:
			wake += s.overlap(u.Began, sent)
		}
	}
	waited := sent.Sub(u.Began)
	r.StartS = seconds(min(start, waited))
	r.WakeS = seconds(wake)
	r.QueueS = seconds(max(waited-start-wake, 0))
	r.PausedS = seconds(paused)
}

// countGPUs records a change of the GPUs that are needed or held. It keeps the count that was in force a day ago.
func (h *History) countGPUs(now time.Time, r Reading) {
	const maxCounts, retention = 1000, 24 * time.Hour
	if n := len(h.gpuCounts); n == 0 || h.gpuCounts[n-1].Needed != r.Needed || h.gpuCounts[n-1].Held != r.Held {
		h.gpuCounts = appendBounded(h.gpuCounts, apitype.ModelGPUCount{At: now, Needed: r.Needed, Held: r.Held}, maxCounts)
	}
	for len(h.gpuCounts) > 1 && now.Sub(h.gpuCounts[1].At) > retention {
		h.gpuCounts = h.gpuCounts[1:]
	}
}
