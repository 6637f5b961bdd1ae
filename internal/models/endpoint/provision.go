package endpoint

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// provisioning is the state of keeping each class at the number of workers that the scheduler needs.
// All maps are by class.
type provisioning struct {
	classes    map[string]*Model   // any of its models
	guestOf    map[string][]string // see schedule.Model
	needs      map[string]int
	submitting map[string]bool        // a submission or its backoff is under way
	proven     map[string]work.TaskID // the newest worker that has reported
	outdated   map[string]bool        // the last worker to connect was of release 0.4.0 or earlier
	shortage   map[string]work.Reason // why it has fewer workers than it needs
	forecasts  map[string]forecast
	backoff    map[string]*time.Timer // until the next submission
	faults     map[string]fault       // they last until the backoff ends

	blocked, reported map[string]bool // it waits for GPUs: now, and as the scheduler knows
}

func newProvisioning() provisioning {
	return provisioning{outdated: map[string]bool{}, needs: map[string]int{}, submitting: map[string]bool{}, proven: map[string]work.TaskID{}, shortage: map[string]work.Reason{},
		forecasts: map[string]forecast{}, backoff: map[string]*time.Timer{}, faults: map[string]fault{}, blocked: map[string]bool{}, reported: map[string]bool{}}
}

const (
	submitBackoff    = 5 * time.Second // after the pool refused a worker, or one failed at once
	maxSubmitBackoff = 5 * time.Minute
)

// syncWorkers finds the workers that have started, ended or been restarted.
func (e *Endpoint) syncWorkers() <-chan struct{} {
	tasks, changed := e.Pool.Tasks()
	running := map[work.TaskID]bool{}
	for _, t := range tasks {
		id := work.TaskID(t.ID.Task)
		if l := e.workers[id]; l != nil && l.ID != t.ID {
			e.removeWorker(l)
		}
		running[id] = t.Runs
		if t.Runs && e.workers[id] == nil {
			e.workers[id] = e.newLink(t)
			e.releaseIfUnused(e.workers[id])
		}
	}
	for id, l := range e.workers { // order: the iterations are independent
		if !running[id] {
			e.removeWorker(l)
		}
	}
	e.provisionAll()
	return changed
}

// releaseIfUnused releases a worker that no model can run on. One that still has requests of a changed
// or removed model finishes them first.
func (e *Endpoint) releaseIfUnused(l *link) {
	if _, used := e.classes[l.Class]; used {
		return
	}
	for _, t := range e.tickets { // order: any will do
		if t.worker == l {
			l.drain()
			return
		}
	}
	if l.known {
		e.step(schedule.Leave{Worker: l.workerID(), By: now()})
	}
	l.release()
}

func (e *Endpoint) removeWorker(l *link) {
	l.conn.Close()
	delete(e.workers, l.workerID())
	delete(e.dirty, l)
	if e.Reported != nil {
		e.Reported(l.Task, nil)
	}
	if l.known {
		e.step(schedule.Gone{Worker: l.workerID()})
	}
	e.requeue(l, "")
}

// requeue queues again the requests that were dispatched to an engine that is gone and have not reached
// it. The name "" stands for all engines of the worker.
func (e *Endpoint) requeue(l *link, engine string) {
	for _, t := range e.tickets { // order: the scheduler keeps its own
		if t.worker == l && !t.delivered && (engine == "" || t.engine == engine) {
			t.queue()
		}
	}
}

func (e *Endpoint) provisionAll() {
	for class := range e.needs { // order: the iterations are independent
		e.provision(class)
	}
}

// provision submits workers one at a time until a class has as many as it needs, and cancels queued
// ones beyond that. Running workers are released by the scheduler.
func (e *Endpoint) provision(class string) {
	m, used := e.classes[class]
	needs := e.needs[class]
	if !used {
		needs = 0
	}
	have, pending, failed := e.countWorkers(class)
	if len(pending) == 0 && have >= needs {
		delete(e.shortage, class)
	}
	for ; have > needs && len(pending) > 0; have-- {
		go e.cancel(work.TaskID(pending[len(pending)-1].ID.Task))
		pending = pending[:len(pending)-1]
	}
	e.blocked[class] = len(pending) > 0 && !slices.ContainsFunc(pending, func(t Task) bool { return t.Starting })
	if have >= needs || e.submitting[class] {
		return
	}
	e.submitting[class] = true
	if n := len(failed); n > 0 {
		last := failed[n-1]
		if wait := last.Failed.Add(min(submitBackoff<<min(n-1, 10), maxSubmitBackoff)).Sub(now()); wait > 0 {
			e.provisionAfter(class, wait)
			if isPermanent(last.Why.Code) {
				go e.diagnose(last)
			}
			return
		}
	}
	next := m.Class
	next.Secrets = e.workerSecrets(next)
	for _, guest := range e.models { // order: a maximum
		if guest.CanJoin(m) {
			next.HostMiB = max(next.HostMiB, guest.Memory.HostMiBPerGPU())
		}
	}
	go e.submit(next)
}

// workerSecrets returns the secrets that a class's next worker must be started with. There are none, unless its image
// holds a release that cannot give each engine its own. The worker is then for the model that has waited longest.
func (e *Endpoint) workerSecrets(c Class) []string {
	if !e.outdated[c.String()] || c.Image == "" {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(e.tickets)) {
		if m := e.models[e.tickets[id].ask.Model]; m != nil && m.Class.String() == c.String() && !e.hasEngine(m.Name) {
			return m.Secrets
		}
	}
	return nil
}

// countWorkers counts a class's workers that stay or are still to come, and lists the latter. It also
// lists those that have failed since one last reported.
func (e *Endpoint) countWorkers(class string) (have int, pending, failed []Task) {
	tasks, _ := e.Pool.Tasks()
	for _, t := range tasks {
		id := work.TaskID(t.ID.Task)
		switch l := e.workers[id]; {
		case t.Class != class || l != nil && (l.end || l.draining || !l.report.Leave.IsZero()):
		case t.Failed == 0 && t.Runs:
			have++
		case t.Failed == 0:
			have = have + 1
			pending = append(pending, t)
			e.shortage[class] = t.Why
		case id > e.proven[class]:
			failed = append(failed, t)
			e.shortage[class] = t.Why
		}
	}
	return have, pending, failed
}

// submit requests one worker. It runs outside the loop.
func (e *Endpoint) submit(c Class) {
	class := c.String()
	err := e.Pool.Submit(e.ctx, c)
	if err == nil {
		e.do(func() { e.endBackoff(class) })
		return
	}
	why := work.Reason{Code: work.CodeUnavailable, Msg: err.Error()}
	backoff := submitBackoff
	if refused, is := errors.AsType[*work.Error](err); is {
		why = work.Reason{Code: refused.Code, Msg: refused.Msg}
		backoff = max(backoff, refused.Retry)
	}
	e.do(func() {
		e.provisionAfter(class, backoff)
		if isPermanent(why.Code) {
			e.faults[class] = fault{why: why.Msg, refused: true}
		}
		if e.shortage[class] != why {
			e.Log.Warn("the pool refused a model worker", "gpus", c.Request.String(), "err", err)
			e.shortage[class] = why
		}
	})
}

func (e *Endpoint) provisionAfter(class string, wait time.Duration) {
	var timer *time.Timer
	timer = time.AfterFunc(wait, func() {
		e.do(func() {
			if e.backoff[class] == timer { // Otherwise retryNow has ended this backoff.
				e.endBackoff(class)
			}
		})
	})
	e.backoff[class] = timer
}

func (e *Endpoint) endBackoff(class string) {
	delete(e.backoff, class)
	delete(e.faults, class)
	delete(e.submitting, class)
	e.provision(class)
}

// reportBlocked tells the scheduler which classes wait for GPUs. provision cannot, because it runs
// within the scheduler's commands.
func (e *Endpoint) reportBlocked() {
	for !maps.Equal(e.blocked, e.reported) {
		for _, class := range slices.Sorted(maps.Keys(e.blocked)) {
			blocked, was := e.blocked[class], e.reported[class]
			e.reported[class] = blocked
			if blocked != was {
				e.step(schedule.Blocked{Class: class, Blocked: blocked})
			}
		}
	}
}

// forecast is when the pool expected a class to get its next worker; 0 if it could not say.
type forecast struct{ made, start work.Time }

// retryAfter is the time until the pool expects to grant a class another worker, or else the guess. The
// forecast is cached, because many requests may be refused at once.
func (e *Endpoint) retryAfter(class string, guess time.Duration) time.Duration {
	f, now := e.forecasts[class], now()
	if f.made == 0 || now.Sub(f.made) > submitBackoff {
		f = forecast{made: now}
		_, pending, _ := e.countWorkers(class)
		for _, t := range pending {
			if at := e.Pool.Starts(work.TaskID(t.ID.Task)); at != 0 && (f.start == 0 || at < f.start) {
				f.start = at
			}
		}
		e.forecasts[class] = f
	}
	if f.start == 0 {
		return guess
	}
	return max(f.start.Sub(now), submitBackoff)
}

func (e *Endpoint) cancel(id work.TaskID) {
	ctx, done := context.WithTimeout(e.ctx, releaseWait)
	defer done()
	if err := e.Pool.Cancel(ctx, id); err != nil && ctx.Err() == nil {
		e.Log.Debug("cannot cancel a model worker; it may have exited", "task", id, "err", err)
	}
}
