package quota

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// HasOverrideEndingAt reports whether an override that is in force ends at some time.
func (q *Ledger) HasOverrideEndingAt(at work.Time) bool {
	return q.anyOverride(func(o work.Override) bool { return !o.Missed && o.Until == at })
}

// HasMissedOverrideAfter reports whether an override has ended although its time has not come.
func (q *Ledger) HasMissedOverrideAfter(now work.Time) bool {
	return q.anyOverride(func(o work.Override) bool { return o.Missed && o.Until > now })
}

func (q *Ledger) anyOverride(matches func(work.Override) bool) bool {
	for _, t := range q.stored { // map order is irrelevant: any will do
		if slices.ContainsFunc(t.Overrides, matches) {
			return true
		}
	}
	return false
}

// MayChangeBy reports whether an override of a tenant or its team ends by some time.
func (q *Ledger) MayChangeBy(tenant string, at work.Time) bool {
	for entry := range q.Levels(tenant) {
		if t := q.stored[entry]; t != nil && t.NextOverrideEnd() != 0 && t.NextOverrideEnd() <= at {
			return true
		}
	}
	return false
}
