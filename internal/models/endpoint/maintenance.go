package endpoint

import (
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// A worker is emptied by a rollout if an operator drains one of its GPUs. Package control replaces those of an earlier
// release.

const (
	// moveGrace is how long a drain waits without any start under way, before it concludes that there is no room.
	moveGrace = 10 * time.Second
	// moveTimeout bounds the emptying of a worker, whatever holds it up.
	moveTimeout = event.DefaultStartTimeout
	// successorPatience is how long a drain waits for a job that is known to make room. It covers a borrower's default
	// minimum run time.
	successorPatience = 15 * time.Minute
	// unsupportedBackoff is the wait after a new worker has turned out to run a gpupool that is too old.
	unsupportedBackoff = 5 * time.Minute
)

// maintenance is the progress of emptying a worker.
type maintenance struct {
	drainingFor time.Duration
	stuckFor    time.Duration // of that, since a start was last under way
	awaitedFor  time.Duration // for which it has waited for a job to make room, which does not count as draining
}

// advanceDrains ends the drains whose models have nowhere to go, at a quiet moment or a deadline. It runs every
// watchInterval.
func (e *Endpoint) advanceDrains() {
	for id, l := range e.workers { // map order is irrelevant: the iterations are independent
		if !l.Draining {
			l.drainingFor, l.stuckFor, l.awaitedFor = 0, 0, 0
			continue
		}
		if e.successorIsDue(l) {
			l.awaitedFor += watchInterval
			continue
		}
		l.drainingFor += watchInterval
		l.stuckFor += watchInterval
		if e.isStartingBeside(l) {
			l.stuckFor = 0
		}
		switch {
		case l.drainingFor >= moveTimeout:
			go e.cancel(id)
		case l.stuckFor >= schedule.QuietDeadline, l.stuckFor >= moveGrace && !l.hasLongRequest():
			e.step(event.DrainWorker{Worker: id, Reason: event.Reason{Code: event.Operator, Detail: "its GPU is being drained"}})
		}
	}
}

// successorIsDue reports whether a job will soon leave its GPUs to a draining worker's successor.
func (e *Endpoint) successorIsDue(l *workerLink) bool {
	left := successorPatience - l.awaitedFor
	jobs := e.control.JobsInTheWayOf(l.Class)
	return left > 0 && jobs.Blocked && jobs.EndsBy(e.now().Add(left))
}

// isStartingBeside reports whether another worker, or an engine on one, is starting.
func (e *Endpoint) isStartingBeside(l *workerLink) bool {
	tasks, _ := e.Pool.Tasks()
	return slices.ContainsFunc(tasks, func(t Task) bool {
		other := e.workers[t.ID.TaskID()]
		if other == nil || !other.registered {
			return t.Starting
		}
		return other != l && slices.ContainsFunc(other.report.Engines, func(s protocol.Status) bool { return s.Phase() == phase.Starting })
	})
}

func (l *workerLink) hasLongRequest() bool {
	for _, t := range l.e.tickets { // map order is irrelevant: any will do
		if t.worker == l && time.Since(t.dispatchedAt) >= schedule.LongRequest {
			return true
		}
	}
	return len(l.inherited) > 0
}

// isOutdated reports whether a successor would speak a later protocol. If this release submitted the worker, the gpupool
// that it runs is not the server's, and neither would its successor's be.
func (l *workerLink) isOutdated() bool {
	return max(l.report.ProtocolVersion, l.SubmittedFor) < protocol.Version
}

// logHandover tells the admin how the replacement of an outdated worker is going. It runs every watchInterval.
func (e *Endpoint) logHandover() {
	before, now := e.loggedHandover, e.control.Handover()
	e.loggedHandover = now
	if before.From != 0 && before.From != now.From {
		if l := e.workers[before.From]; l != nil && !l.exitRequested {
			e.Log.Warn("a model worker of an earlier release stays for now: see gpupool models for a failed start", "task", before.From)
		} else {
			e.Log.Info("a model worker of an earlier release has ended", "task", before.From)
		}
	}
	if now.From != 0 && now.From != before.From {
		e.Log.Info("replacing a model worker of an earlier release", "task", now.From)
	}
	if now.InPlace && !before.InPlace {
		e.Log.Info("a model worker has no room for its successor, so new requests wait until its models have restarted", "task", now.From)
	}
}

// stopUnsupported cancels a worker that is too old to serve through. Its models start cold on a new one.
func (l *workerLink) stopUnsupported(version int) {
	e := l.e
	why := fmt.Sprintf("it speaks worker protocol %d, and this release needs %d or later", version, protocol.OldestVersion)
	go e.cancelWithReason(l.workerID(), "because "+why)
	if l.exitRequested {
		return
	}
	l.exitRequested = true
	e.Log.Warn("stopping a model worker, because "+why, "task", l.workerID(), "host", l.Host)
	if l.SubmittedFor >= protocol.OldestVersion { // The gpupool that it runs is not the server's, and neither would the next one's be.
		refusal := &work.Error{Code: work.CodeImpossible, Retry: unsupportedBackoff,
			Msg: fmt.Sprintf("its worker (task %d) was stopped, because %s: upgrade gpupool on %s, or in the model's image", l.workerID(), why, l.Host)}
		e.control.Submitted(e.now(), l.Class, refusal)
	}
}

// refuseWithoutGPUs refuses the requests that wait while every GPU for their model is out of service, unless an
// autoscaler may add one. It runs every watchInterval.
func (e *Endpoint) refuseWithoutGPUs() {
	const patience = 20 * time.Second // A host may be joining. This counts from the first request, not from each.
	before := e.noGPUFor
	e.noGPUFor = map[string]time.Duration{}
	for class := range e.classes { // map order is irrelevant: the iterations are independent
		if !e.Autoscaled && e.control.Shortage(class).Reason.Code == work.WaitNoFeasibleHost && !e.hasWorker(class) {
			e.noGPUFor[class] = before[class] + watchInterval
		}
	}
	for _, t := range e.tickets { // map order is irrelevant: the iterations are independent
		if len(e.noGPUFor) == 0 || t.worker != nil || t.arrival.IsLoadCommand || t.Model.WaitTimeout != "" {
			continue
		}
		if class := t.Model.Scheduling.Class.Name; e.noGPUFor[class] > patience {
			why := e.control.Shortage(class).Reason.Msg
			e.failureByModel[t.arrival.Model] = why
			t.refuseStart(why)
		}
	}
}
