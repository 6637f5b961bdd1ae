package endpoint

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// maxAdapterFailures is how many requests in a row a changed adapter may fail before the previous one comes back.
const maxAdapterFailures = 3

// answers is what a model's requests have shown. It outlives the model's engines and revisions.
type answers struct {
	route           string // see engine.Inference
	adapterFailures int
}

// Answered reports that an engine has answered the request in full, on a route.
func (t *Ticket) Answered(from Engine, route string) {
	if from.Remote != nil { // It sees its own answers and failures.
		return
	}
	t.e.runInLoop(func() {
		if !slices.Contains(engine.ProbeRoutes(), route) {
			route = t.e.answers[t.Model.Name].route
		}
		t.e.answers[t.Model.Name] = answers{route: route}
		t.e.inferenceEnded(from, "")
		t.e.adapterTried(t.Model, event.RevisionTried{})
	})
}

// Failed reports that an engine has failed the request, and returns whether another replica could take it.
func (t *Ticket) Failed(from Engine, failure string) (hasPeer bool) {
	if from.Remote != nil {
		return false
	}
	t.e.runInLoopAndWait(func() {
		if m := t.Model; m.Base != "" && m.Unproven { // The adapter is the likelier cause.
			a := t.e.answers[m.Name]
			if a.adapterFailures++; a.adapterFailures >= maxAdapterFailures {
				a.adapterFailures = 0
				t.e.adapterTried(m, event.RevisionTried{Failure: failure})
			}
			t.e.answers[m.Name] = a
			return
		}
		t.e.inferenceEnded(from, failure)
		hasPeer = t.arrival.Worker == 0 && t.e.Scheduler.HasHealthyPeer(work.TaskID(from.Worker), from.Name)
	})
	return hasPeer
}

func (e *Endpoint) inferenceEnded(from Engine, failure string) {
	if l := e.workers[work.TaskID(from.Worker)]; l != nil && l.slots[from.Name] != nil && l.slots[from.Name].instance == from.Instance {
		e.step(event.InferenceEnded{Worker: l.workerID(), EngineName: from.Name, Failure: failure})
	}
}

// adapterTried reports on the revision of an adapter, which the scheduler does not know. One that fails with nothing to
// return to is tried again by its next request.
func (e *Endpoint) adapterTried(m *resolve.Model, outcome event.RevisionTried) {
	if m.Base != "" && m.Unproven && e.OnTried != nil && (outcome.Failure == "" || m.Previous != nil) {
		outcome.Model, outcome.Launch = m.Name, m.AdapterID
		e.OnTried(outcome)
	}
}

// probe asks a worker to probe an engine.
func (e *Endpoint) probe(c event.ProbeEngine) {
	l := e.workers[c.Worker]
	if l == nil || l.slots[c.EngineName] == nil {
		return
	}
	s := l.slots[c.EngineName]
	s.Probe.Inference = engine.Inference{Route: e.answers[event.ModelOf(c.EngineName)].route, Model: s.upstreamName}
	if next := statusOf(l.report, c.EngineName).Probed.Round + 1; next != s.Probe.Round {
		s.Probe.Round, e.dirty[l] = next, true
	}
}

// forwardProbe tells the scheduler what a probe that it asked for has settled.
func (l *workerLink) forwardProbe(status protocol.Status, before protocol.ProbeResult) {
	if p := status.Probed; p.Round > before.Round && (p.Answered || p.Failure != "") {
		l.e.step(event.InferenceEnded{Worker: l.workerID(), EngineName: status.ReplicaName, Failure: p.Failure, IsProbe: true})
	}
}
