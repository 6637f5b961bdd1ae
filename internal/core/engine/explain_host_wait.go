package engine

import (
	"github.com/gpupool/gpupool/internal/core/work"
)

// The simulation of a queue counts only GPUs. This file adds the wait for the CPUs and memory that running tasks hold.

// hostFreeAt is when a host with GPUs is expected to have the CPUs and memory for one member of a task. It is 0 if one has
// them now, and never if that takes the end of a task of which nothing is known. atLimit says that it is no estimate, but
// follows from a time limit.
func (es *estimator) hostFreeAt(t *Task) (at work.Time, atLimit bool) {
	q := es.placer.query(t)
	if q.Request.CPUMilli == 0 && q.Request.MemMiB == 0 || t.IsParked() { // A parked task has kept its own.
		return 0, false
	}
	defer es.reinstateReservations(t.pool, es.suspendEnforced(t.pool))
	limits := map[work.Time]bool{}
	end := func(l *Lease) work.Time {
		median, _ := es.timeToRelease(l)
		if median == 0 {
			return never
		}
		if es.hasUnknownLength(l) {
			limits[es.now.Add(median)] = true
		}
		return es.now.Add(median)
	}
	at = never
	for _, h := range es.cluster.Hosts {
		if h.Pool != q.Pool || !h.Up || len(h.GPUs) == 0 || !es.cluster.AllowsHost(&q.Request, h) {
			continue
		}
		if ready, ok := es.cluster.ReadyAt(q, []work.Part{{Host: h.Number}}, es.now, leaseEnds{es.leases, t, end}); ok {
			at = min(at, ready)
		}
		if at <= es.now {
			return 0, false
		}
	}
	return at, limits[at]
}

// suspendEnforced suspends the reservations of a pool that are in force, and returns them.
func (en *env) suspendEnforced(p *pool) (suspended []*Reservation) {
	for _, r := range p.Reservations {
		if r.inForce {
			suspended = append(suspended, r)
		}
	}
	return en.suspendReservations(suspended)
}

// addHostRelease returns a task's hostFreeAt, and makes the simulations stop at that time.
func (es *estimator) addHostRelease(t *Task, simulations ...*simulation) work.Time {
	at, atLimit := es.hostFreeAt(t)
	for _, sim := range simulations {
		if 0 < at && at < never {
			sim.addRelease(at.Sub(es.now), gpuRelease{atLimit: atLimit})
		}
	}
	return at
}

// expectedStart is placer.expectedStart, without the guess that a reservation makes for the holders of CPUs and memory.
func (es *estimator) expectedStart(r *Reservation) work.Time {
	at := es.placer.expectedStart(r)
	if at == 0 || r.preempts() {
		return at
	}
	if free, _ := es.hostFreeAt(es.tasks[r.Task]); free < never {
		return max(at, free)
	}
	return 0
}
