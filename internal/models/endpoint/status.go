package endpoint

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// Status is the present state of one model.
type Status struct {
	Copies           []Copy // its engines, by task
	Waiting, Running int    // requests
	Workers          int    // of its class
	Shortage         string // why there are fewer of them than are needed
	Loading          bool   // see Endpoint.Load
	Unloading        bool   // some of its engines take no new requests, and have yet to stop
	Failure          string // why it last failed, if it has not run since
}

// Copy is an engine of a model. For an adapter, it is an engine that has the adapter loaded.
type Copy struct {
	Task           uint64
	Host           string
	State, Changes schedule.State
	Why, Version   string

	Starting, Start time.Duration // while it starts: the time so far, and the time that is expected
}

// Statuses returns the state of each model, and how often engines were started or woken.
func (e *Endpoint) Statuses() (all map[string]Status, switches uint64) {
	all = map[string]Status{}
	e.read(func() {
		switches = e.switches
		for _, m := range e.Catalogue().All {
			all[m.Name] = e.status(m)
		}
		for _, t := range e.tickets { // order: a sum
			s := all[t.Model.Name]
			if t.delivered {
				s.Running++
			} else {
				s.Waiting++
			}
			all[t.Model.Name] = s
		}
	})
	return all, switches
}

func (e *Endpoint) status(m *Model) Status {
	class := m.Class.String()
	s := Status{Shortage: e.shortage[class].Msg, Loading: e.loading[m.Name], Unloading: e.Scheduler.Retiring(m.Name),
		Failure: cmp.Or(e.faults[class].why, e.failures[m.Name], e.failures[m.Base])}
	for _, l := range e.workers { // order: sorted below
		if l.Class == class {
			s.Workers++
		}
		x := statusOf(l.report, m.engineName())
		if x.Suspended { // To users it is still starting.
			x.State, x.Changes = schedule.Cold, schedule.Awake
		}
		if (x.State != schedule.Cold || x.Changes != "" || x.Why != "") && (m.Base == "" || hasAdapter(x, m.Adapter)) {
			spent, expected := e.Scheduler.Starting(now(), l.workerID(), m.engineName())
			s.Copies = append(s.Copies, Copy{l.ID.Task, l.Host, x.State, x.Changes, x.Why, x.Version, spent, expected})
		}
	}
	slices.SortFunc(s.Copies, func(a, b Copy) int { return cmp.Compare(a.Task, b.Task) })
	return s
}

func hasAdapter(s protocol.Status, a engine.Adapter) bool {
	return slices.ContainsFunc(s.Adapters, func(x engine.Loaded) bool { return x.Adapter == a && x.Why == "" })
}

// Ledger is the memory ledger of a worker, with the place where it runs.
type Ledger struct {
	schedule.Ledger
	Host    string
	Devices []string
}

// Ledgers returns the ledgers of all workers.
func (e *Endpoint) Ledgers() (all []Ledger) {
	e.read(func() {
		for _, x := range e.Scheduler.Ledgers() {
			l := e.workers[x.Worker]
			all = append(all, Ledger{x, l.Host, l.Devices})
		}
	})
	return all
}
