package endpoint

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// syncWorkers finds the workers that have started, ended or been restarted.
// It returns a channel that is closed when it should be called again.
func (e *Endpoint) syncWorkers() <-chan struct{} {
	tasks, changed := e.Pool.Tasks()
	running, fresh := map[work.TaskID]bool{}, map[work.TaskID]bool{}
	for _, t := range tasks {
		id := t.ID.TaskID()
		if l := e.workers[id]; l != nil && l.ID != t.ID { // The same task has a new process.
			e.removeWorker(l, "")
		}
		running[id], fresh[id] = t.Running, e.fresh[id] || !t.Running
		if t.Running && e.workers[id] == nil {
			e.workers[id] = e.newLink(t)
			e.releaseIfUnused(e.workers[id])
		}
		if l := e.workers[id]; l != nil && t.Running && l.SliceMiB != t.SliceMiB {
			l.resize(t)
		}
		if l := e.workers[id]; l != nil && t.Running && !slices.Equal(l.GPUs, t.GPUs) {
			if l.GPUs = t.GPUs; l.registered {
				e.step(l.describe(nil))
			}
		}
		if l := e.workers[id]; l != nil {
			l.Draining = t.Draining
			l.setNodeLost(t.NodeLost)
		}
		if l := e.workers[id]; l != nil && (t.Cordoned != l.Cordoned || t.Cordoned && !l.registered) {
			l.setCordoned(t.Cordoned)
		}
	}
	for id, l := range e.workers { // map order is irrelevant: the iterations are independent
		if !running[id] {
			e.removeWorker(l, "")
		}
	}
	e.fresh = fresh
	e.control.PoolChanged()
	return changed
}

// setCordoned has the scheduler move the worker's models. A worker that stays silent has none to move, and must not hold
// up a drain.
func (l *workerLink) setCordoned(cordoned bool) {
	if l.Cordoned = cordoned; l.registered {
		l.e.step(l.describe(nil))
	}
	time.AfterFunc(releaseTimeout, func() {
		l.e.runInLoop(func() {
			if l.Cordoned && !l.registered && l.isCurrent() {
				go l.e.cancel(l.workerID())
			}
		})
	})
}

// removeWorker forgets a worker that has ended, or with a failure, one that may still run.
func (e *Endpoint) removeWorker(l *workerLink, failure string) {
	l.conn.Close()
	delete(e.workers, l.workerID())
	delete(e.dirty, l)
	if e.OnReport != nil {
		e.OnReport(l.Task, nil)
	}
	if l.registered {
		e.step(event.WorkerExited{Worker: l.workerID(), Failure: failure})
	}
	l.finishInherited(protocol.Report{})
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

// releaseIfUnused releases a worker that has not reported, once no model is left. The scheduler releases the others.
func (e *Endpoint) releaseIfUnused(l *workerLink) {
	if !l.registered && len(e.models) == 0 {
		l.release()
	}
}

// endReports says that the engines' states are unknown from now on. A request that outlives the endpoint would
// otherwise count as paused to its end, if it is paused now.
func (e *Endpoint) endReports() {
	for _, l := range e.workers { // map order is irrelevant: the iterations are independent
		if e.OnReport != nil {
			e.OnReport(l.Task, nil)
		}
	}
}
