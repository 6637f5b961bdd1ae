package forecast

import "container/list"

const (
	maxSamples  = 1 << 30
	shortWindow = 8  // samples in the short-term mean
	errorWindow = 32 // samples over which estimates are compared with history
)

// entry holds the run-time statistics of one kind of task. Its times are on a logarithmic scale (logTime).
type entry struct {
	key      key
	samples  int
	runTimes histogram
	averages

	element *list.Element // in store.probationary or store.protected
}

// averages are the moving averages of an entry. Kind stores them unchanged.
type averages struct {
	ShortMean logTime `json:"recent"` // over shortWindow samples
	LongMean  logTime `json:"lately"` // over Config.DecaySamples samples
	// The mean absolute errors of two predictors on the same tasks. One is the user's estimate, corrected for the
	// tenant's usual bias. The other is the history of similar tasks. They are set only if key.Basis is Estimate.
	EstimateError logTime `json:"guess,omitempty"`
	HistoryError  logTime `json:"history,omitempty"`
}

// store is a segmented LRU cache of entries. Keys that were seen only once are evicted first while they fill more
// than a quarter of it, so a stream of unique names cannot flush the recurring ones.
type store struct {
	capacity                int
	entries                 map[key]*entry
	probationary, protected list.List // of *entry, least recently used first
}

// touch returns the entry of a key, creating it if necessary, and marks it as the most recently used.
func (s *store) touch(k key) *entry {
	e := s.entries[k]
	if e != nil {
		s.probationary.Remove(e.element) // Remove ignores an element of another list.
		s.protected.Remove(e.element)
		e.element = s.protected.PushBack(e)
		return e
	}
	e = &entry{key: k}
	s.entries[k] = e
	e.element = s.probationary.PushBack(e)
	if len(s.entries) > s.capacity {
		s.evict()
	}
	return e
}

func (s *store) evict() {
	segment := &s.protected
	if segment.Len() == 0 || s.probationary.Len() > s.capacity/4 {
		segment = &s.probationary
	}
	e, _ := segment.Remove(segment.Front()).(*entry)
	delete(s.entries, e.key)
}

func (e *entry) addSample(p logTime, longWindow int) {
	e.samples = min(e.samples+1, maxSamples)
	e.runTimes.add(p, longWindow)
	e.ShortMean += (p - e.ShortMean) / logTime(min(e.samples, shortWindow))
	e.LongMean += (p - e.LongMean) / logTime(min(e.samples, longWindow))
}

// typical averages the short-term and the long-term mean, which ranks tasks better than either alone.
func (e *entry) typical() logTime { return (e.ShortMean + e.LongMean) / 2 }

// recordErrors records the errors of the corrected estimate and of history for one task.
func (e *entry) recordErrors(estimateError, historyError logTime) {
	n := logTime(min(e.samples, errorWindow))
	e.EstimateError += (max(estimateError, -estimateError) - e.EstimateError) / n
	e.HistoryError += (max(historyError, -historyError) - e.HistoryError) / n
}
