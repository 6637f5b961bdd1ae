package worker

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// A server that stops leading finishes its open requests, and its successor must not stop their engines. The two may be
// unable to talk, and not every engine has metrics. So the worker asks the kernel: a former leader keeps no idle
// connection, and each one that predates the successor's term is a request.

// maxInheritance bounds how long the connections of a former leader count, since it may hang with idle ones.
const maxInheritance = 15 * time.Minute

// term is the period for which one server has led this worker.
type term struct {
	id    string
	began time.Time
}

// beginTerm notes the open requests, if the server is a new one.
func (w *worker) beginTerm(id string) {
	if id == "" || id == w.term.id {
		return
	}
	w.term = term{id, time.Now()}
	if len(w.replicas) == 0 {
		return
	}
	open := proc.Connections()
	for _, r := range w.replicas { // map order is irrelevant: the iterations are independent
		// An engine that sleeps with a trial of its pause has no requests but the worker's own.
		if r.ready && (r.pause.trial == nil || r.pause.resumed) {
			r.inherited = open[r.Port]
		}
	}
}

func (w *worker) hasInherited() bool {
	return slices.ContainsFunc(w.sortedReplicas(), func(r *replica) bool { return len(r.inherited) > 0 })
}

// pruneInherited forgets the inherited requests that have ended.
func (w *worker) pruneInherited() {
	if !w.hasInherited() {
		return
	}
	open, expired := proc.Connections(), time.Since(w.term.began) > maxInheritance
	for _, r := range w.replicas { // map order is irrelevant: the iterations are independent
		r.inherited = slices.DeleteFunc(r.inherited, func(socket string) bool { return expired || !slices.Contains(open[r.Port], socket) })
	}
}
