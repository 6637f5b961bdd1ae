package endpoint

import (
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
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
	e.control.PoolChanged()
	return changed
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

// releaseIfUnused releases a worker that has not reported, once no model is left. The scheduler releases the others.
func (e *Endpoint) releaseIfUnused(l *workerLink) {
	if !l.registered && len(e.models) == 0 {
		l.release()
	}
}
