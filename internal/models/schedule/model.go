package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// model is a model with its queue and its engines.
type model struct {
	Model
	learned
	class    *class
	queue    []*request // not dispatched yet, in order of arrival
	requests int        // queued and in flight
	engines  []*engine
	load
	conversations map[uint64]*conversation // by Ask.Affinity
	shedsUntil    work.Time                // it is overloaded
	fair          fairQueue
	lastUsed      work.Time // when a request last ended, or an engine completed its start
	unloaded      bool      // by an operator or by its TTL, and not requested since

	promised   slot // engines there were displaced for this model, so it is served first
	prefetched *host
}

// learned is what a model's engines have shown. It holds for one Program.
type learned struct {
	times       cost.Times    // moving averages; 0 means not seen yet
	tokenTime   time.Duration // between two tokens of a request
	prefill     time.Duration // of a recent request,
	prompt      float64       // and its tokens
	measuredMiB int64         // see cost.Model.MeasuredMiB
	residueMiB  int64
	processMiB  int64   // host memory before the first sleep
	sleeperMiB  int64   // host memory after it
	kvTokens    int     // the KV cache that its traffic needs, on each replica
	kvBytes     int64   // of a token, if only its engines can tell
	kvError     float64 // by which the engine holds more of it than estimated, as a share
	fast        bool    // an engine has written tokens at twice the pace of the SLO
	replaced    backoff // until an engine may be moved or resized again
	resize              // the reaction to running out of memory

	abandoned   int // starts in a row that were stopped while requests waited
	failures    int // in a row
	lastFailure string
	brokenUntil work.Time // until then requests are refused at once
}

const (
	defaultTTFT      = 10 * time.Second
	defaultITL       = 100 * time.Millisecond
	defaultTokenTime = 20 * time.Millisecond
)

// setModels replaces the set of models.
func (s *Scheduler) setModels(all []Model) {
	old := s.models
	s.models = make(map[string]*model, len(all))
	for _, x := range all {
		x.TTFT = cmp.Or(x.TTFT, defaultTTFT)
		x.ITL = cmp.Or(x.ITL, defaultITL)
		x.Copies = max(x.Copies, 1)
		x.StartWait = cmp.Or(x.StartWait, StartWait)
		m := cmp.Or(old[x.Name], &model{conversations: map[uint64]*conversation{}})
		if m.Program != x.Program || m.Class.Name != x.Class.Name {
			m.learned = learned{}
			for _, e := range m.engines {
				e.retired = true
			}
			for _, w := range s.workers {
				delete(w.backoff, x.Name)
			}
		}
		m.Model, m.class = x, s.class(x.Class.Name)
		m.restoreLearned()
		m.class.Class, m.class.guestOf = x.Class, x.GuestOf
		s.models[x.Name] = m
	}
	for _, m := range s.byName {
		if s.models[m.Name] == nil {
			s.removeModel(m)
		}
	}
	s.byName = s.byName[:0]
	for _, x := range all {
		s.byName = append(s.byName, s.models[x.Name])
		s.updateActive(s.models[x.Name])
	}
	slices.SortFunc(s.byName, func(a, b *model) int { return cmp.Compare(a.Name, b.Name) })
	s.planned = nil // They were sized for the old definitions.
	s.estimateLoads()
}

// removeModel refuses a model's queued requests. Its engines stop once their own have finished.
func (s *Scheduler) removeModel(m *model) {
	m.Pinned = false
	for len(m.queue) > 0 {
		s.refuse(m.queue[0], work.Reasonf(work.CodeNotFound, "model %s was removed", m.Name), 0)
	}
	for _, e := range m.engines {
		e.retired = true
	}
	s.updateActive(m)
}

// updateActive keeps a model in s.active exactly while it has requests or is pinned.
func (s *Scheduler) updateActive(m *model) {
	switch is, should := slices.Contains(s.active, m), m.requests > 0 || m.Pinned; {
	case should && !is:
		s.active = append(s.active, m)
	case is && !should:
		s.active, m.promised = without(s.active, m), slot{}
	}
}

// memory is the model's estimate with the corrections learned so far.
func (m *model) memory() cost.Model {
	x := m.Memory
	x.MeasuredMiB = m.measuredMiB
	x.MinKVMiB = m.minKVMiB
	x.MaxKVMiB = m.maxKVMiB
	x.BusyTokens = m.kvTokens
	return x
}

// fakeSwitch is what pausing a process is expected to take on fake GPUs.
const fakeSwitch = 20 * time.Millisecond

// timesOn is what the model's changes are expected to take on a worker.
func (m *model) timesOn(w *worker) cost.Times {
	guess := m.Times
	if w.Fake && !m.Memory.Sleeps {
		guess.FirstSleep = fakeSwitch
		guess.Sleep = fakeSwitch
		guess.Wake = fakeSwitch
	}
	start := cmp.Or(m.times.Start, m.class.startTime, guess.Start, cost.ColdStart)
	return cost.Times{
		Start:      start,
		FirstSleep: cmp.Or(m.times.FirstSleep, guess.FirstSleep, guess.Sleep),
		Sleep:      cmp.Or(m.times.Sleep, min(guess.Sleep, cmp.Or(m.times.FirstSleep, guess.Sleep))),
		Wake:       cmp.Or(m.times.Wake, guess.Wake),
		Reload:     cmp.Or(m.times.Reload, min(guess.Reload, start)), // A start reads the weights too.
	}
}

// average folds a new duration into a moving average.
func average(mean *time.Duration, took time.Duration) {
	if took > 0 {
		*mean = (3*cmp.Or(*mean, took) + took) / 4
	}
}
