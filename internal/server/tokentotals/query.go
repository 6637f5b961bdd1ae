package tokentotals

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Period includes Since and excludes Until. A zero time is no bound.
type Period struct{ Since, Until time.Time }

func (p Period) contains(at time.Time) bool { return p.overlaps(span{at, at}) }

func (p Period) overlaps(s span) bool {
	return !s.Last.Before(p.Since) && (p.Until.IsZero() || s.First.Before(p.Until))
}

const staleNote = "the daily totals cannot be updated, so this answer may be incomplete; the server's log says why"

// Sum returns the usage of the requests that arrived in a period, sorted by tenant, key and model. Each note names a
// part of the period for which it is not exact. It fails only if ctx ends.
func (t *Totals) Sum(ctx context.Context, p Period) (rows []apitype.KeyUsage, notes []string, _ error) {
	ix, err := t.update(nil)
	if err != nil {
		notes = append(notes, staleNote)
	}
	notes = append(notes, describeGaps(ix.Gaps, p)...)
	sums := table{}
	var damaged []string
	var buffer []apitype.KeyUsage
	for _, date := range ix.Days {
		if ctx.Err() != nil || !p.overlaps(wholeDay(date)) {
			continue
		}
		d, err := t.readOrRepair(date, buffer)
		if err == nil {
			var more []string
			more, err = t.addDay(sums, ix, d, p)
			notes = append(notes, more...)
			buffer = d.rows
		}
		if err != nil || d.Partial {
			damaged = append(damaged, date)
		}
	}
	if len(damaged) > 0 {
		notes = append(notes, fmt.Sprintf("the totals of %d day(s) from %s to %s are incomplete, because their files are damaged or unreadable",
			len(damaged), damaged[0], damaged[len(damaged)-1]))
	}
	return sums.sorted(), notes, ctx.Err()
}

func (t *Totals) readOrRepair(date string, buffer []apitype.KeyUsage) (*day, error) {
	d, err := readDay(t.dir, date, buffer)
	if err != nil {
		_, err = t.update(func(f *folder) (err error) {
			d, err = f.loadDay(date)
			return err
		})
	}
	return d, err
}

// addDay adds the part of a day that is in a period. A day that has left the log cannot be divided. It then belongs to
// the period that has its middle, so that adjacent periods still add up.
func (t *Totals) addDay(sums table, ix *index, d *day, p Period) (notes []string, _ error) {
	if !p.contains(d.First) || !p.contains(d.Last) {
		part, exact, err := t.sumFromLog(ix, d, p)
		if err != nil {
			return nil, err
		}
		note := "the request log no longer has all of " + dateOf(d.First) + " (UTC), which the period divides, so "
		switch middle := d.First.Add(d.Last.Sub(d.First) / 2); {
		case exact:
			d = &day{rows: part.sorted(), span: d.span}
		case p.contains(middle):
			notes = []string{note + "that whole day is counted"}
		default:
			notes = []string{note + "that day's requests that have left it are not counted"}
			d = &day{rows: part.sorted(), span: d.span}
		}
	}
	for _, u := range d.rows {
		u.Tenant = ix.tenantAt(u.Tenant, d.Last)
		sums.add(u)
	}
	return notes, nil
}

// sumFromLog adds up a day's requests in a period, and reports whether the log has them all.
func (t *Totals) sumFromLog(ix *index, d *day, p Period) (_ table, exact bool, _ error) {
	segments, err := t.requests.Segments()
	if err != nil {
		return nil, false, err
	}
	defer segments.Close()
	sums := table{}
	exact = true
	for id, source := range d.Sources { // map order is irrelevant: a sum
		if !p.overlaps(source.span) {
			continue
		}
		s, ok := find(segments, id)
		if !ok || s.Size < source.To {
			exact = false
			continue
		}
		_, err := ix.scan(s, source.From, source.To, func(e entry) error {
			isOfDay := !e.at.Before(d.First) && !e.at.After(d.Last)
			if isOfDay && p.contains(e.at) {
				sums.add(e.KeyUsage)
			}
			return nil
		})
		if err != nil {
			return nil, false, err
		}
	}
	return sums, exact, nil
}

// LogLacks says which parts of a period the request log does not have.
func (t *Totals) LogLacks(p Period) []string {
	ix, err := t.update(nil)
	if !ix.RotatedUntil.IsZero() {
		ix.addGap(gap{To: ix.RotatedUntil, Cause: rotated})
	}
	notes := describeGaps(slices.DeleteFunc(ix.Gaps, func(g gap) bool { return g.Cause == expired }), p)
	if err != nil {
		notes = append(notes, staleNote)
	}
	return notes
}

// AllTimeLacks says which requests the usage of all time may have lost, or returns "".
func (t *Totals) AllTimeLacks() string {
	if t.start.Load() != nil {
		t.Fold()
	}
	ix := t.storedIndex()
	for i, g := range ix.Gaps {
		if g.Cause == restored {
			ix.Gaps[i].Cause = unsaved
		}
	}
	if when := describeCause(ix.Gaps, unsaved, Period{}); when != "" {
		return "the totals may lack requests " + when + ": the server stopped on a full disk, or was restored from a backup"
	}
	return ""
}

// OtherLeaders says when in a period a server with another data directory may have led, or returns "". What each server
// stores for itself lacks that time.
func (t *Totals) OtherLeaders(p Period) string {
	return describeCause(t.storedIndex().Gaps, otherLeader, p)
}

// describeGaps returns one note for each cause of the gaps in a period.
func describeGaps(gaps []gap, p Period) (notes []string) {
	for _, x := range []struct {
		cause cause
		why   string
	}{
		{expired, "daily totals are kept for 25 months"},
		{rotated, "the request log no longer has those requests"},
		{otherLeader, "another server may have led, and each keeps its own requests"},
		{unlogged, "the request log could not be written"},
		{restored, "the server was restored from a backup, which lacks any later requests"},
		{lostIndex, "the record of what the totals cover was damaged"},
	} {
		if when := describeCause(gaps, x.cause, p); when != "" {
			notes = append(notes, "the history is incomplete "+when+": "+x.why)
		}
	}
	return notes
}

func describeCause(gaps []gap, c cause, p Period) string {
	gaps = slices.DeleteFunc(slices.Clone(gaps), func(g gap) bool { return g.Cause != c || !p.overlaps(span{g.From, g.To}) })
	if len(gaps) == 0 {
		return ""
	}
	from := slices.MinFunc(gaps, func(a, b gap) int { return a.From.Compare(b.From) }).From
	to := slices.MaxFunc(gaps, func(a, b gap) int { return a.To.Compare(b.To) }).To
	text := func(at time.Time) string { return work.TimeOf(at.Truncate(time.Second)).Text() }
	when := "before " + text(to.Add(time.Second))
	if !from.IsZero() {
		when = "between " + text(from) + " and " + text(to.Add(time.Second))
	}
	if len(gaps) > 1 {
		return fmt.Sprintf("in %d periods %s", len(gaps), when)
	}
	return when
}
