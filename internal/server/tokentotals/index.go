package tokentotals

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// indexFile sorts before the days' files. So a backup copies it first, and it is never ahead of them.
const indexFile = "coverage.json"

// maxGaps bounds the index. Beyond it, the oldest gaps of a cause are joined.
const maxGaps = 100

var errDamaged = errors.New("the file is damaged")

// index says what the totals and the log cover. The JSON keys are persisted.
type index struct {
	Days     []string             `json:"days"`     // that have a file, sorted
	Segments map[string]extent    `json:"segments"` // what is folded of each segment of the log
	Span     span                 `json:"span"`     // of all folded requests
	Gaps     []gap                `json:"gaps"`
	Removed  map[string]time.Time `json:"removed_tenants"`
	Renamed  map[string]bool      `json:"renamed_tenants,omitempty"` // those of Removed that no day's file has under their name

	RotatedUntil time.Time `json:"rotated_until,omitzero"` // the last folded request that has left the log
	Term         uint64    `json:"term,omitempty"`         // the last in which a server of this directory led
	BackedUp     time.Time `json:"backed_up,omitzero"`     // set from a restore until the next start
	Folded       volume    `json:"folded"`                 // with refusals, since logs before 0.12.0 do not tell them from mistakes
	Missing      *volume   `json:"missing,omitempty"`      // of the usage of all time, at the last start

	stored        []byte
	tenantCreated func(name string) time.Time // see Totals.TenantCreated
}

type volume struct {
	Requests int64 `json:"requests"`
	Tokens   int64 `json:"tokens"`
}

// span holds the arrivals of the first and the last of some requests.
type span struct {
	First time.Time `json:"first,omitzero"`
	Last  time.Time `json:"last,omitzero"`
}

func (s *span) include(at time.Time) {
	if s.First.IsZero() || at.Before(s.First) {
		s.First = at
	}
	if at.After(s.Last) {
		s.Last = at
	}
}

// extent is a range of bytes in a segment of the log.
type extent struct {
	span
	From int64 `json:"from,omitempty"`
	To   int64 `json:"to"`
}

// gap is a period whose requests may be missing. A zero From means since the beginning.
type gap struct {
	From  time.Time `json:"from,omitzero"`
	To    time.Time `json:"to"`
	Cause cause     `json:"cause"`
}

type cause string

const (
	rotated     cause = "rotated"
	expired     cause = "expired"
	otherLeader cause = "other_leader"
	unlogged    cause = "unlogged"
	restored    cause = "restored"
	lostIndex   cause = "lost_index"
	unsaved     cause = "unsaved" // concerns only the usage of all time
)

func newIndex() *index {
	return &index{Segments: map[string]extent{}, Removed: map[string]time.Time{}, Renamed: map[string]bool{}}
}

// readIndex returns an empty index if there is none, and with an error.
func readIndex(dir string) (*index, error) {
	b, err := os.ReadFile(filepath.Join(dir, indexFile))
	if errors.Is(err, fs.ErrNotExist) {
		return newIndex(), nil
	}
	if err != nil {
		return newIndex(), err
	}
	ix := &index{stored: b, Renamed: map[string]bool{}}
	if err := json.Unmarshal(b, ix); err != nil {
		return newIndex(), fmt.Errorf("%w: %w", errDamaged, err)
	}
	hasBadDay := slices.ContainsFunc(ix.Days, func(date string) bool { return startOf(date).IsZero() })
	if ix.Segments == nil || ix.Removed == nil || ix.Renamed == nil || hasBadDay {
		return newIndex(), errDamaged
	}
	return ix, nil
}

// write stores the index if it has changed.
func (ix *index) write(dir string) error {
	b, err := json.Marshal(ix)
	if err != nil || bytes.Equal(b, ix.stored) {
		return err
	}
	ix.stored = b
	return datadir.Write(filepath.Join(dir, indexFile), b)
}

func (ix *index) addDay(date string) {
	if i, found := slices.BinarySearch(ix.Days, date); !found {
		ix.Days = slices.Insert(ix.Days, i, date)
	}
}

func (ix *index) addGap(g gap) {
	var alike []int
	for i, old := range ix.Gaps {
		if old.Cause != g.Cause {
			continue
		}
		if old.From.Equal(g.From) {
			if g.To.After(old.To) {
				ix.Gaps[i].To = g.To
			}
			return
		}
		alike = append(alike, i)
	}
	if len(alike) >= maxGaps {
		ix.Gaps[alike[1]].From = ix.Gaps[alike[0]].From
		ix.Gaps = slices.Delete(ix.Gaps, alike[0], alike[0]+1)
	}
	ix.Gaps = append(ix.Gaps, g)
}

// beginTerm records a gap if the previous leader did not use this directory.
func (ix *index) beginTerm(s *start) {
	if s.term > ix.Term+1 {
		ix.addGap(gap{ix.Span.Last, s.at, otherLeader})
	}
	ix.Term = s.term
}

// beginAfterFullDisk records the entries that the previous server dropped. If it could not record them itself, it could
// not save the usage of all time either.
func (ix *index) beginAfterFullDisk(s *start) {
	isRecorded := func(g gap) bool { return g.Cause == unlogged && !g.To.Before(s.dropped.To) }
	if !s.dropped.To.IsZero() && !slices.ContainsFunc(ix.Gaps, isRecorded) {
		ix.addGap(gap{s.dropped.From, s.dropped.To, unlogged})
		ix.addGap(gap{s.dropped.From, s.dropped.To, unsaved})
	}
}

// forgetRotated drops the segments that have left the log.
func (ix *index) forgetRotated(present audit.Segments) {
	for id, x := range ix.Segments { // map order is irrelevant: a maximum
		if _, ok := find(present, id); ok {
			continue
		}
		delete(ix.Segments, id)
		if x.Last.After(ix.RotatedUntil) {
			ix.RotatedUntil = x.Last
		}
	}
}

func find(all audit.Segments, id string) (audit.Segment, bool) {
	for _, s := range all {
		if s.ID == id {
			return s, true
		}
	}
	return audit.Segment{}, false
}

const removedSuffix = " (removed)"

// tenantOf returns the name that a request is shown under.
func (ix *index) tenantOf(r apitype.ModelRequest) string {
	tenancy := audit.Tenancy{PredecessorRemoved: ix.Removed[r.Tenant]}
	if !tenancy.PredecessorRemoved.IsZero() && ix.tenantCreated != nil {
		tenancy.Created = ix.tenantCreated(r.Tenant)
	}
	if tenancy.Owns(r.At, r.TenantCreated) {
		return r.Tenant
	}
	return r.Tenant + removedSuffix
}

// tenantAt returns the name that a row of a day's file is shown under. It differs after a removal that was interrupted,
// or that 0.14.0 or an earlier release recorded.
func (ix *index) tenantAt(name string, lastOfDay time.Time) string {
	if !ix.Renamed[name] && lastOfDay.Before(ix.Removed[name]) {
		return name + removedSuffix
	}
	return name
}
