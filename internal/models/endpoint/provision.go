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

// provisioning is the state for keeping each class (a set of interchangeable workers) at the size that the scheduler
// wants. A worker is a task that holds GPUs and runs inference engines. All maps are keyed by class name.
type provisioning struct {
	classes           map[string]*Model   // one representative model
	fallbackClasses   map[string][]string // other classes whose workers can run its models
	desiredWorkers    map[string]int
	submitting        map[string]bool        // a submission or its backoff is under way
	lastHealthyWorker map[string]work.TaskID // the newest worker that has reported; older failures are ignored
	hasLegacyWorker   map[string]bool        // the last worker to connect was of release 0.4.0 or earlier
	shortageReason    map[string]work.Reason // why it has fewer workers than it needs
	forecasts         map[string]forecast
	backoff           map[string]*time.Timer // until the next submission
	faultByClass      map[string]fault       // a permanent failure to get a worker; cleared when the backoff ends

	blocked, reportedBlocked map[string]bool // whether it waits for GPUs, and what the scheduler was last told
}

func newProvisioning() provisioning {
	return provisioning{
		hasLegacyWorker:   map[string]bool{},
		desiredWorkers:    map[string]int{},
		submitting:        map[string]bool{},
		lastHealthyWorker: map[string]work.TaskID{},
		shortageReason:    map[string]work.Reason{},
		forecasts:         map[string]forecast{},
		backoff:           map[string]*time.Timer{},
		faultByClass:      map[string]fault{},
		blocked:           map[string]bool{},
		reportedBlocked:   map[string]bool{},
	}
}

const (
	submitBackoff    = 5 * time.Second // after the pool refused a worker, or one failed at once
	maxSubmitBackoff = 5 * time.Minute
)

// syncWorkers finds the workers that have started, ended or been restarted.
// It returns a channel that is closed when it should be called again.
func (e *Endpoint) syncWorkers() <-chan struct{} {
	tasks, changed := e.Pool.Tasks()
	running := map[work.TaskID]bool{}
	for _, t := range tasks {
		id := work.TaskID(t.ID.Task)
		if l := e.workers[id]; l != nil && l.ID != t.ID { // The same task has a new process.
			e.removeWorker(l)
		}
		running[id] = t.Running
		if t.Running && e.workers[id] == nil {
			e.workers[id] = e.newLink(t)
			e.releaseIfUnused(e.workers[id])
		}
	}
	for id, l := range e.workers { // map order is irrelevant: the iterations are independent
		if !running[id] {
			e.removeWorker(l)
		}
	}
	e.provisionAll()
	return changed
}

// releaseIfUnused releases a worker that no model can run on. One that still has requests of a changed
// or removed model finishes them first.
func (e *Endpoint) releaseIfUnused(l *workerLink) {
	if _, used := e.classes[l.Class]; used {
		return
	}
	for _, t := range e.tickets { // map order is irrelevant: any will do
		if t.worker == l {
			l.drain()
			return
		}
	}
	if l.registered {
		// To make the scheduler stop using the worker, report a preemption without a grace period.
		e.step(schedule.WorkerPreempted{Worker: l.workerID(), Deadline: now()})
	}
	l.release()
}

func (e *Endpoint) removeWorker(l *workerLink) {
	l.conn.Close()
	delete(e.workers, l.workerID())
	delete(e.dirty, l)
	if e.OnReport != nil {
		e.OnReport(l.Task, nil)
	}
	if l.registered {
		e.step(schedule.WorkerExited{Worker: l.workerID()})
	}
	e.requeue(l, "")
}

// requeue is called when an engine is gone. It puts the engine's requests back in the queue, except those that have
// already reached it. The name "" stands for all engines of the worker.
func (e *Endpoint) requeue(l *workerLink, engine string) {
	for _, t := range e.tickets { // map order is irrelevant: the scheduler keeps its own
		if t.worker == l && !t.engineDelivered && (engine == "" || t.engine == engine) {
			t.queue()
		}
	}
}

func (e *Endpoint) provisionAll() {
	for class := range e.desiredWorkers { // map order is irrelevant: the iterations are independent
		e.provision(class)
	}
}

// provision submits workers one at a time until a class has as many as it needs, and cancels queued
// ones beyond that. Running workers are released by the scheduler.
func (e *Endpoint) provision(class string) {
	m, used := e.classes[class]
	desired := e.desiredWorkers[class]
	if !used {
		desired = 0
	}
	count, pending, failed := e.countWorkersAndRecordShortage(class)
	if len(pending) == 0 && count >= desired {
		delete(e.shortageReason, class)
	}

	// Cancel surplus pending workers, the newest first.
	for ; count > desired && len(pending) > 0; count-- {
		go e.cancel(work.TaskID(pending[len(pending)-1].ID.Task))
		pending = pending[:len(pending)-1]
	}
	// A class is blocked if it has pending workers and none of them has been given GPUs.
	e.blocked[class] = len(pending) > 0 && !slices.ContainsFunc(pending, func(t Task) bool { return t.Starting })
	if count >= desired || e.submitting[class] {
		return
	}

	e.submitting[class] = true
	if n := len(failed); n > 0 {
		last := failed[n-1]
		backoff := min(submitBackoff<<min(n-1, 10), maxSubmitBackoff) // doubles with each failure
		if wait := last.FailedAt.Add(backoff).Sub(now()); wait > 0 {
			e.provisionAfter(class, wait)
			if isPermanent(last.Reason.Code) {
				go e.diagnose(last)
			}
			return
		}
	}

	// Request enough host memory for the largest model that the new worker may run.
	next := m.Class
	next.Secrets = e.workerSecrets(next)
	for _, candidate := range e.models { // map order is irrelevant: a maximum
		if candidate.CanRunOnWorkersOf(m) {
			next.HostMiB = max(next.HostMiB, candidate.Memory.HostMiBPerGPU())
		}
	}
	go e.submit(next)
}

// workerSecrets returns the secrets that a class's next worker must be started with. Normally there are none, since
// each engine is sent its own. If the image has an older gpupool that cannot do that, the worker gets the secrets of
// the model that has waited longest.
func (e *Endpoint) workerSecrets(c Class) []string {
	if !e.hasLegacyWorker[c.String()] || c.Image == "" {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(e.tickets)) {
		if m := e.models[e.tickets[id].arrival.Model]; m != nil && m.Class.String() == c.String() && !e.hasEngine(m.Name) {
			return m.Secrets
		}
	}
	return nil
}

// countWorkersAndRecordShortage counts a class's workers that are pending, or running and not shutting down. It also
// returns the pending workers and the failed ones newer than lastHealthyWorker, and updates shortageReason.
func (e *Endpoint) countWorkersAndRecordShortage(class string) (count int, pending, failed []Task) {
	tasks, _ := e.Pool.Tasks()
	for _, t := range tasks {
		id := work.TaskID(t.ID.Task)
		switch l := e.workers[id]; {
		case t.Class != class || l != nil && (l.exitRequested || l.draining || !l.report.ExitDeadline.IsZero()):
			// It belongs to another class, or is shutting down.
		case t.FailedAt == 0 && t.Running:
			count++
		case t.FailedAt == 0:
			count++
			pending = append(pending, t)
			e.shortageReason[class] = t.Reason
		case id > e.lastHealthyWorker[class]: // It has failed, and no newer worker has been healthy.
			failed = append(failed, t)
			e.shortageReason[class] = t.Reason
		}
	}
	return count, pending, failed
}

// submit requests one worker. It runs outside the loop.
func (e *Endpoint) submit(c Class) {
	class := c.String()
	err := e.Pool.Submit(e.ctx, c)
	if err == nil {
		e.runInLoop(func() { e.allowNextSubmission(class) })
		return
	}
	reason := work.Reason{Code: work.CodeUnavailable, Msg: err.Error()}
	backoff := submitBackoff
	if refused, ok := errors.AsType[*work.Error](err); ok {
		reason = work.Reason{Code: refused.Code, Msg: refused.Msg}
		backoff = max(backoff, refused.Retry)
	}
	e.runInLoop(func() {
		e.provisionAfter(class, backoff)
		if isPermanent(reason.Code) {
			e.faultByClass[class] = fault{reason: reason.Msg, refused: true}
		}
		if e.shortageReason[class] != reason {
			e.Log.Warn("the pool refused a model worker", "gpus", c.Request.String(), "err", err)
			e.shortageReason[class] = reason
		}
	})
}

// provisionAfter starts a backoff, at whose end the class is provisioned again.
func (e *Endpoint) provisionAfter(class string, wait time.Duration) {
	var timer *time.Timer
	timer = time.AfterFunc(wait, func() {
		e.runInLoop(func() {
			if e.backoff[class] == timer { // Otherwise retryNow has ended this backoff.
				e.allowNextSubmission(class)
			}
		})
	})
	e.backoff[class] = timer
}

// allowNextSubmission provisions the class again, after a backoff or a successful submission.
func (e *Endpoint) allowNextSubmission(class string) {
	delete(e.backoff, class)
	delete(e.faultByClass, class)
	delete(e.submitting, class)
	e.provision(class)
}

// reportBlocked tells the scheduler which classes wait for GPUs. provision cannot do so itself, because it is called
// while step is still executing the scheduler's commands.
func (e *Endpoint) reportBlocked() {
	for !maps.Equal(e.blocked, e.reportedBlocked) { // A step can change e.blocked again.
		for _, class := range slices.Sorted(maps.Keys(e.blocked)) {
			blocked, wasBlocked := e.blocked[class], e.reportedBlocked[class]
			e.reportedBlocked[class] = blocked
			if blocked != wasBlocked {
				e.step(schedule.ClassBlocked{Class: class, Blocked: blocked})
			}
		}
	}
}

// forecast caches when the pool expects a class's next worker to start. start is 0 if that is unknown.
type forecast struct{ madeAt, start work.Time }

// retryAfter is the time until the pool expects to grant a class another worker, or else the guess. The
// forecast is cached, because many requests may be refused at once.
func (e *Endpoint) retryAfter(class string, guess time.Duration) time.Duration {
	f, now := e.forecasts[class], now()
	if f.madeAt == 0 || now.Sub(f.madeAt) > submitBackoff {
		f = forecast{madeAt: now}
		_, pending, _ := e.countWorkersAndRecordShortage(class)
		for _, t := range pending {
			if at := e.Pool.ExpectedStart(work.TaskID(t.ID.Task)); at != 0 && (f.start == 0 || at < f.start) {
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
	ctx, cancel := context.WithTimeout(e.ctx, releaseTimeout)
	defer cancel()
	if err := e.Pool.Cancel(ctx, id); err != nil && ctx.Err() == nil {
		e.Log.Debug("cannot cancel a model worker; it may have exited", "task", id, "err", err)
	}
}
