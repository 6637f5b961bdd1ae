package schedule

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// inherit puts a request on an adopted engine.
func (s *Scheduler) inherit(w *worker, x event.InheritedRequest) {
	e := w.engineOf(x.EngineName)
	if e == nil || !e.Started() || e.Desired() == phase.Cold || e.Desired() == phase.Asleep && !e.CanSleepMidRequest {
		return
	}
	m := e.model.current
	m.TTFT, m.ITL = cmp.Or(m.TTFT, defaultTTFT), cmp.Or(m.ITL, defaultITL) // A removed model has no definition.
	r := &request{
		RequestArrived: event.RequestArrived{Request: x.Request, Model: m.Name, Unstreamed: true},
		model:          m,
		engine:         e,
		inherited:      true,
		arrived:        s.now,
		dispatchedAt:   s.now,
		deadline:       s.now.Add(m.TTFT),
		fairQueueEntry: m.fair.Join("", "", 0),
	}
	w.advanceBusySeconds(s.now)
	s.requests[x.Request], e.requests = r, append(e.requests, r)
	w.inFlight++
	m.outstandingRequests++
	s.updateActive(m)
}
