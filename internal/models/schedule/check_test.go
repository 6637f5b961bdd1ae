package schedule

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/models/phase"
)

// check returns the first invariant of the scheduler's own state that does not hold.
func (s *Scheduler) check() error {
	if s.fault != nil {
		return s.fault
	}
	seen := map[*request]string{}
	place := func(r *request, where string) error {
		if was, twice := seen[r]; twice {
			return fmt.Errorf("request %d is %s and %s", r.Request, was, where)
		}
		seen[r] = where
		return nil
	}
	for _, m := range s.sortedModels {
		for _, r := range m.queue {
			if err := place(r, "queued for "+m.Name); err != nil {
				return err
			}
		}
		for _, e := range m.engines {
			if s.worker(e.worker.ID) != e.worker || e.worker.engineOf(e.name) != e {
				return fmt.Errorf("%s has an engine that worker %d does not list", m.Name, e.worker.ID)
			}
		}
	}
	for _, w := range s.workers {
		if err := w.check(place); err != nil {
			return err
		}
	}
	for id, r := range s.requests { // map order is irrelevant: any violation will do
		if seen[r] == "" && (r.queued || r.engine != nil) {
			return fmt.Errorf("request %d is nowhere", id)
		}
	}
	return nil
}

func (w *worker) check(place func(*request, string) error) error {
	inFlight := 0
	for _, e := range w.engines {
		for _, r := range e.requests {
			if err := place(r, fmt.Sprintf("on worker %d", w.ID)); err != nil {
				return err
			}
		}
		inFlight += len(e.requests)
	}
	if inFlight != w.inFlight {
		return fmt.Errorf("worker %d counts %d requests and has %d", w.ID, w.inFlight, inFlight)
	}
	if booked := w.bookedMiB(); booked > w.capacity() {
		return fmt.Errorf("worker %d is overbooked: %d MiB of %d", w.ID, booked, w.capacity())
	}
	// An engine may turn out larger than its estimate, but then no idle sleeper is kept beside it.
	if _, free := w.hostMemory.freeMiB(); free < 0 && slices.ContainsFunc(w.engines, func(e *engine) bool { return e.State() == phase.Asleep && e.evictable() }) {
		return fmt.Errorf("host %s is overbooked by %d MiB", w.Host, -free)
	}
	return nil
}

// bookedMiB is that of the fullest GPU.
func (w *worker) bookedMiB() (most int64) {
	for _, d := range w.devices {
		var sum int64
		for _, e := range d.engines {
			sum += e.gpu.MiB()
		}
		most = max(most, sum)
	}
	return most
}
