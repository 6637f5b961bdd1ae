package explain

import (
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// The simulation of a queue counts only GPUs. This file adds the wait for the CPUs and memory that running tasks hold.

// hostFreeAt is when a host with GPUs is expected to have the CPUs and memory for one member of a task. It is 0 if one has
// them now, and never if that takes the end of a task of which nothing is known. atLimit says that it is no estimate, but
// follows from a time limit.
func (es *Estimator) hostFreeAt(t *state.Task) (at work.Time, atLimit bool) {
	q := es.placer.Query(t)
	if q.Request.CPUMilli == 0 && q.Request.MemMiB == 0 || t.IsParked() { // A parked task has kept its own.
		return 0, false
	}
	defer es.ReinstateReservations(t.Pool, es.SuspendEnforced(t.Pool))
	limits := map[work.Time]bool{}
	end := func(l *state.Lease) work.Time {
		median, _ := es.timeToRelease(l)
		if median == 0 {
			return state.Never
		}
		if es.hasUnknownLength(l) {
			limits[es.Now.Add(median)] = true
		}
		return es.Now.Add(median)
	}
	at = state.Never
	for _, h := range es.Cluster.Hosts {
		if h.Pool != q.Pool || !h.Up || len(h.GPUs) == 0 || !es.Cluster.AllowsHost(&q.Request, h) {
			continue
		}
		if ready, ok := es.Cluster.ReadyAt(q, []work.Part{{Host: h.Number}}, es.Now, filter.LeaseEnds{Leases: es.leases, Task: t, End: end}); ok {
			at = min(at, ready)
		}
		if at <= es.Now {
			return 0, false
		}
	}
	return at, limits[at]
}

// addHostRelease returns a task's hostFreeAt, and makes the simulations stop at that time.
func (es *Estimator) addHostRelease(t *state.Task, simulations ...*simulation) work.Time {
	at, atLimit := es.hostFreeAt(t)
	for _, sim := range simulations {
		if 0 < at && at < state.Never {
			sim.addRelease(at.Sub(es.Now), gpuRelease{atLimit: atLimit})
		}
	}
	return at
}

// ExpectedStart is Placer.ExpectedStart, without the guess that a reservation makes for the holders of CPUs and memory.
func (es *Estimator) ExpectedStart(r *state.Reservation) work.Time {
	at := es.placer.ExpectedStart(r)
	if at == 0 || r.Preempts() {
		return at
	}
	if free, _ := es.hostFreeAt(es.Tasks[r.Task]); free < state.Never {
		return max(at, free)
	}
	return 0
}
