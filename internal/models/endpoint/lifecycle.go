package endpoint

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/control"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// This file loads and unloads models on command, and fails requests that no worker can serve.
//
// A worker is a task that holds GPUs and runs inference engines on them. A model's class describes the workers that can
// run it (pool, image, GPUs). A Ticket follows one request through the scheduler.

// Load starts or wakes a model as a request would, and returns without waiting. Status.Loading is set
// until the model is awake or has failed.
func (e *Endpoint) Load(m *resolve.Model) {
	e.runInLoopAndWait(func() {
		if e.loading[m.Name] {
			return
		}
		t := e.NewTicket(m, event.RequestArrived{IsLoadCommand: true})
		e.loading[m.Name] = true
		delete(e.failureByModel, m.Name)
		e.control.Retry(m.Scheduling.Class.Name)
		t.queue()
		go e.awaitLoad(e.ctx, t)
	})
}

func (e *Endpoint) awaitLoad(ctx context.Context, t *Ticket) {
	_, err := t.await(ctx)
	t.Finish()
	e.runInLoop(func() {
		delete(e.loading, t.Model.Name)
		// A pin is reported for as long as it lasts, so it is not kept as a failure.
		if err != nil && e.failureByModel[t.Model.Name] == "" && e.whyShutOut(t.Model, "") == "" {
			e.failureByModel[t.Model.Name] = err.Error()
		}
	})
}

// Unload stops a model's engines once their requests have finished, and returns without waiting.
func (e *Endpoint) Unload(name string) {
	e.runInLoopAndWait(func() {
		e.wishes.Drop(func(target string) bool { // Only a new request may load it again.
			m := e.Catalogue().FindTarget(target, "")
			return m != nil && m.EngineName() == name
		})
		e.step(event.UnloadModel{Model: name})
	})
}

// Sleep puts a model's idle engines to sleep, and returns without waiting. Their next wake is checked.
func (e *Endpoint) Sleep(name string) {
	e.runInLoopAndWait(func() {
		for _, l := range e.workers { // map order is irrelevant: the iterations are independent
			for replica, s := range l.slots { // map order is irrelevant: as above
				if event.ModelOf(replica) == name {
					s.CheckRevision = l.revision
				}
			}
		}
		e.step(event.SleepModel{Model: name})
	})
}

// refuseUnservable refuses the queued requests of each class that has no worker and has failed to get one. A request
// stays queued if its model already has an engine.
func (e *Endpoint) refuseUnservable() {
	for class := range e.classes { // map order is irrelevant: the iterations are independent
		fault := e.control.Shortage(class).Fault
		if fault == "" || e.hasWorker(class) {
			continue
		}
		for _, t := range e.tickets { // map order is irrelevant: the iterations are independent
			m := e.models[t.arrival.Model] // One that is on trial returns to its previous revision instead.
			if t.worker == nil &&          // The request is still queued.
				m != nil && m.Previous == nil && m.Scheduling.Class.Name == class && !e.hasEngine(t.Model.EngineName()) {
				e.failureByModel[m.Name] = fault // The class forgets it when its backoff ends.
				t.refuseStart(fault)
			}
		}
	}
}

// refuseStart ends a request whose model cannot start.
func (t *Ticket) refuseStart(reason string) {
	err := work.Unavailablef("model %s cannot start: %s", t.Model.Name, reason)
	err.Retry = control.SubmitBackoff
	t.refuse(err)
}

func (t *Ticket) refuse(err *work.Error) {
	t.withdraw()
	t.respond(reply{err: err})
}

// hasWorker reports whether any worker can run the models of a class.
func (e *Endpoint) hasWorker(class string) bool {
	for _, l := range e.workers { // map order is irrelevant: any will do
		if l.serves(class) && !l.isMissing() {
			return true
		}
	}
	return false
}
