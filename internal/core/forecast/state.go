package forecast

import (
	"cmp"
	"container/list"
	"fmt"
	"slices"
)

// State is a snapshot of a Forecaster. Equal histories give byte-identical JSON. The JSON keys are persisted; do not
// rename them.
type State struct {
	Covered   int `json:"within,omitempty"` // finished tasks that ended within their predicted p90
	Predicted int `json:"of,omitempty"`     // finished tasks that had a prediction
	Margin    int `json:"margin,omitempty"` // calibration offset that is added to each predicted p90, as a logTime
	// The two segments of the store's segmented LRU cache, each in eviction order.
	Probationary []Kind `json:"once,omitempty"`
	Protected    []Kind `json:"often,omitempty"`
}

// Kind is the stored form of an entry: the run-time statistics of one group of similar tasks.
// A logTime is a run time on a logarithmic scale.
type Kind struct {
	key
	Samples int    `json:"samples"`
	Newest  uint32 `json:"newest"` // weight of the newest sample
	averages
	Buckets []uint32 `json:"bars"` // bucket, weight, bucket, weight, …
}

// State returns a snapshot.
func (f *Forecaster) State() State {
	return State{
		Covered:      f.covered,
		Predicted:    f.predicted,
		Margin:       int(f.margin),
		Probationary: snapshotKinds(&f.store.probationary),
		Protected:    snapshotKinds(&f.store.protected),
	}
}

func snapshotKinds(l *list.List) []Kind {
	all := make([]Kind, 0, l.Len())
	for element := l.Front(); element != nil; element = element.Next() {
		e, _ := element.Value.(*entry)
		k := Kind{
			key:      e.key,
			Samples:  e.samples,
			Newest:   e.runTimes.newest,
			averages: e.averages,
		}
		k.Buckets = make([]uint32, 0, 2*len(e.runTimes.buckets))
		for _, b := range e.runTimes.buckets {
			k.Buckets = append(k.Buckets, uint32(b.index), b.weight)
		}
		all = append(all, k)
	}
	return all
}

// Restore returns a Forecaster with the state of a snapshot. Entries beyond Config.MaxKinds are evicted.
func Restore(c Config, s State) (*Forecaster, error) {
	f := New(c)
	if s.Covered < 0 || s.Predicted < s.Covered {
		return nil, fmt.Errorf("forecast state: %d of %d tasks ended within their P90: expected 0 or more, and not more than all",
			s.Covered, s.Predicted)
	}
	if s.Margin < minMargin || s.Margin > maxMargin {
		return nil, fmt.Errorf("forecast state: margin %d: expected %d to %d", s.Margin, minMargin, maxMargin)
	}
	f.covered = s.Covered
	f.predicted = s.Predicted
	f.margin = logTime(s.Margin)
	if err := cmp.Or(f.store.restore(&f.store.probationary, s.Probationary), f.store.restore(&f.store.protected, s.Protected)); err != nil {
		return nil, err
	}
	for len(f.store.entries) > f.store.capacity {
		f.store.evict()
	}
	return f, nil
}

func (s *store) restore(l *list.List, all []Kind) error {
	for i := range all {
		e, err := all[i].entry()
		if err != nil {
			return fmt.Errorf("forecast state: kind %+v: %w", all[i].key, err)
		}
		if s.entries[e.key] != nil {
			return fmt.Errorf("forecast state: kind %+v appears twice", e.key)
		}
		s.entries[e.key] = e
		e.element = l.PushBack(e)
	}
	return nil
}

// entry validates and converts a stored kind.
func (k *Kind) entry() (*entry, error) {
	bases := []Basis{TenantTaskModel, TenantTask, TenantRequest, TenantAll, GlobalRequest, GlobalAll, Estimate}
	if !slices.Contains(bases, k.Basis) {
		return nil, fmt.Errorf("basis %q is not known: expected one of %q", k.Basis, bases)
	}
	if k.Samples < 1 || k.Samples > maxSamples {
		return nil, fmt.Errorf("%d samples: expected 1 to %d", k.Samples, maxSamples)
	}
	for _, p := range []logTime{k.ShortMean, k.LongMean, k.EstimateError, k.HistoryError} {
		if p < 0 || p > maxLogTime {
			return nil, fmt.Errorf("place %d: expected 0 to %d", p, maxLogTime)
		}
	}
	for _, s := range []string{k.Tenant, k.Name, k.Model, k.Shape.Profile} {
		if s != sanitize(s) {
			return nil, fmt.Errorf("text %q: expected UTF-8 of at most %d bytes", s, maxTextLen)
		}
	}
	runTimes, err := histogramOf(k.Newest, k.Buckets)
	if err != nil {
		return nil, err
	}
	return &entry{
		key:      k.key,
		samples:  k.Samples,
		runTimes: runTimes,
		averages: k.averages,
	}, nil
}

// histogramOf validates and converts a stored histogram. Its arguments are Kind.Newest and Kind.Buckets.
func histogramOf(newest uint32, pairs []uint32) (histogram, error) {
	h := histogram{newest: newest}
	if newest < unitWeight || newest >= 2*unitWeight {
		return h, fmt.Errorf("newest weight %d: expected %d to %d", newest, unitWeight, 2*unitWeight-1)
	}
	if len(pairs) == 0 || len(pairs)%2 != 0 {
		return h, fmt.Errorf("%d numbers of buckets: expected pairs of a bucket and its weight", len(pairs))
	}
	h.buckets = make([]bucket, 0, len(pairs)/2)
	previous := -1
	for i := 0; i < len(pairs); i += 2 {
		index, weight := pairs[i], pairs[i+1]
		if int64(index) <= int64(previous) || index > uint32(maxLogTime>>fractionBits) ||
			weight < minWeight || weight > maxWeight {
			return h, fmt.Errorf("bucket %d of weight %d after bucket %d: expected buckets in order up to %d, of weight %d to %d",
				index, weight, previous, maxLogTime>>fractionBits, minWeight, maxWeight)
		}
		h.buckets = append(h.buckets, bucket{uint8(index), weight})
		h.total += weight
		previous = int(index)
	}
	return h, nil
}
