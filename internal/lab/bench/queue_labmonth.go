package bench

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// delayedAfter is the delay from which a first task counts as passed by later ones.
const delayedAfter = 5 * time.Minute

// labMonth measures one month of a lab from the engine's facts. The lab has one host, and its tasks have whole GPUs.
type labMonth struct {
	LabResult // only its counts
	pool      string

	waits                   map[work.TaskID]time.Duration
	busySeconds, allSeconds float64 // GPU time while tasks wait

	holders     map[work.Owner]int // their GPUs
	firsts      map[work.TaskID]*firstTask
	tasksWait   bool
	lastStepped work.Time
}

// firstTask follows a job from the moment at which it is first in the queue.
type firstTask struct {
	since     work.Time
	earlier   []work.Owner // the leases that it found
	couldAt   work.Time    // when it would have fitted if no task had started since
	wasUnkept bool         // no GPUs were reserved for it at some time
}

func newLabMonth(pool string) *labMonth {
	return &labMonth{pool: pool, waits: map[work.TaskID]time.Duration{}, holders: map[work.Owner]int{}, firsts: map[work.TaskID]*firstTask{}}
}

func (m *labMonth) observe(e *engine.Engine, now work.Time, facts []engine.Fact) {
	if elapsed := now.Sub(m.lastStepped).Seconds(); m.tasksWait {
		held := 0
		for _, gpus := range m.holders {
			held += gpus
		}
		m.allSeconds += queueHostGPUs * elapsed
		m.busySeconds += float64(held) * elapsed
	}
	m.lastStepped = now
	if len(facts) == 0 {
		return
	}
	for _, f := range facts {
		switch f := f.(type) {
		case engine.Placed:
			m.holders[work.Owner{Task: f.Task, Epoch: f.Epoch}] = len(f.Parts[0].Slices)
			m.placed(e.Task(f.Task), now)
		case engine.Freed:
			delete(m.holders, f.Owner)
			m.noteWhoCouldStart(e, now)
		case engine.StateChanged:
			if f.State == work.Yielding {
				m.Restarts++
			}
		}
	}

	first := e.First(m.pool)
	m.tasksWait = first != nil
	if first != nil && isJob(first) && m.firsts[first.ID] == nil {
		watched := &firstTask{since: now}
		for owner := range m.holders {
			watched.earlier = append(watched.earlier, owner)
		}
		m.firsts[first.ID] = watched
		m.noteWhoCouldStart(e, now)
	}
	for id, watched := range m.firsts {
		watched.wasUnkept = watched.wasUnkept || e.Task(id).Reservation() == nil
	}
}

func isJob(t *engine.Task) bool { return t.Spec.Class != work.Interactive }

func (m *labMonth) noteWhoCouldStart(e *engine.Engine, now work.Time) {
	for id, watched := range m.firsts {
		free := queueHostGPUs
		for _, owner := range watched.earlier {
			free -= m.holders[owner]
		}
		if watched.couldAt == 0 && free >= e.Task(id).Spec.Request.GPUs {
			watched.couldAt = now
		}
	}
}

func (m *labMonth) placed(t *engine.Task, now work.Time) {
	if isJob(t) {
		m.waits[t.ID] = now.Sub(t.Submitted)
	}
	watched := m.firsts[t.ID]
	delete(m.firsts, t.ID)
	if watched == nil || now.Sub(watched.since) < time.Minute {
		return
	}
	m.First++
	delayed := watched.couldAt != 0 && now.Sub(watched.couldAt) > delayedAfter
	if delayed {
		m.Delayed++
	}
	if t.Spec.Priority != work.High {
		return
	}
	m.UrgentFirst++
	switch {
	case delayed && watched.wasUnkept:
		m.UrgentUnkept++
	case delayed:
		m.UrgentDelayed++
	}
}

func sumMonths(months []*labMonth) (r LabResult) {
	var waits []float64
	var busy, all float64
	for _, m := range months {
		for _, wait := range m.waits {
			waits = append(waits, wait.Seconds())
		}
		busy += m.busySeconds
		all += m.allSeconds
		r.Restarts += m.Restarts
		r.First += m.First
		r.Delayed += m.Delayed
		r.UrgentFirst += m.UrgentFirst
		r.UrgentDelayed += m.UrgentDelayed
		r.UrgentUnkept += m.UrgentUnkept
	}
	slices.Sort(waits) // The sum is then the same in each run.
	for _, wait := range waits {
		r.WaitMean += wait / float64(len(waits))
		r.WaitMax = wait
	}
	r.Months = len(months)
	r.Jobs = len(waits)
	r.Busy = busy / max(all, 1)
	return r
}
