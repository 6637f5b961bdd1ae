package engine

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// record is the journal's encoding of a fact (one state change).
type record struct {
	At     work.Time       `json:"at"`
	Kind   string          `json:"k"`
	Fact   json.RawMessage `json:"f"`
	Format int             `json:"v"` // 0 in formats 1 and 2
}

// Encode writes a fact for the journal.
func Encode(at work.Time, f Fact) ([]byte, error) {
	raw, err := json.Marshal(f)
	if err != nil {
		return nil, fmt.Errorf("encode %s: %w", f.Kind(), err)
	}
	return json.Marshal(record{at, f.Kind(), raw, Format})
}

// Decode reads what Encode wrote, in this release or an earlier one. A newer format, an unknown
// kind and an unknown field are errors.
func Decode(b []byte) (work.Time, Fact, error) {
	var r record
	if err := json.Unmarshal(b, &r); err != nil {
		return 0, nil, fmt.Errorf("fact is not readable: %w", err)
	}
	if err := checkFormat("the journal", r.Format); err != nil {
		return 0, nil, err
	}
	if isOpaque(r.Kind) && len(r.Fact) > 0 {
		return r.At, Opaque{r.Kind, r.Fact}, nil
	}
	typ, ok := state.FactTypes[r.Kind]
	if !ok {
		return 0, nil, fmt.Errorf("fact of kind %q is not known to this version of gpupool: use the version that wrote the journal, or a newer one", r.Kind)
	}
	into := reflect.New(typ)
	err := decodeStrictly(r.Fact, into.Interface())
	f, _ := reflect.TypeAssert[Fact](into.Elem())
	if err != nil && r.Format == 0 {
		f, err = decodeFormat1(r, err)
	}
	if err != nil {
		return 0, nil, fmt.Errorf("fact %s is not readable: %w", r.Kind, err)
	}
	if m, ok := f.(ModelLearned); ok { // an invalid model could make its placement tables huge
		if err := m.Model.Validate(); err != nil {
			return 0, nil, fmt.Errorf("fact %s is not usable: %w", r.Kind, err)
		}
	}
	return r.At, f, nil
}

func decodeStrictly(raw json.RawMessage, into any) error {
	d := json.NewDecoder(bytes.NewReader(raw))
	d.DisallowUnknownFields()
	return d.Decode(into)
}

// BookerOf returns the tenant whose booking a fact creates, changes or ends, or "".
func BookerOf(f Fact) string {
	switch f := f.(type) {
	case Booked:
		return f.Booking.Tenant
	case BookingEnded:
		return f.Tenant
	}
	return ""
}

// Format is the data format that this release writes, in every snapshot and every journal record.
// Raise it when a release stores something that the previous one would refuse or misread.
//
// Formats 1 and 2 both wrote version 1 in snapshots and no version in records, so the migrations
// below recognise format 1 by its shape.
const Format = 15

// checkFormat refuses data that a newer release wrote.
func checkFormat(what string, format int) error {
	if format > Format {
		return fmt.Errorf("%s has data format %d, and this gpupool reads formats up to %d: a newer release wrote it. "+
			"Run that release, or import a journal export made before the upgrade (docs/operations.md)", what, format, Format)
	}
	return nil
}

// Opaque is a journal record that is not the engine's: it belongs to a component outside the core,
// or to a feature of an earlier release. It must not be passed to Replay.
type Opaque struct {
	Name string
	Body json.RawMessage
}

// Kind names the record.
func (o Opaque) Kind() string { return o.Name }

// MarshalJSON returns the body unchanged.
func (o Opaque) MarshalJSON() ([]byte, error) { return o.Body, nil }

func isOpaque(kind string) bool {
	return slices.Contains([]string{"rollout.began", "rollout.step", "rollout.ended", "pair.parted"}, kind)
}

// decodeFormat1 decodes ReservationSet, the only fact whose encoding changed after format 1. For any other kind it
// returns decodeErr, the error from the current decoder.
func decodeFormat1(r record, decodeErr error) (Fact, error) {
	var f struct {
		ReservationSet
		Moving bool `json:"moving"`
	}
	if r.Kind != f.Kind() {
		return nil, decodeErr
	}
	err := decodeStrictly(r.Fact, &f)
	// Format 1 had a single list of victims, and set Moving for those that are now OtherVictims.
	if f.Moving {
		f.ReclaimVictims, f.OtherVictims = nil, f.ReclaimVictims
	}
	return f.ReservationSet, err
}

// migrateFormat1 converts a snapshot of format 1, decoded from raw into s. It leaves one of format 2 unchanged.
func migrateFormat1(s *state.Snapshot, raw []byte) error {
	next := 0 // GPUs were numbered in the order in which their hosts joined
	for i := range s.Hosts {
		h := &s.Hosts[i]
		for len(h.GPUs) < len(h.Info.GPUs) {
			h.GPUs = append(h.GPUs, next)
			next++
		}
		if !h.Up && h.Info.Name != "" && h.DownSince == 0 { // a zero time would count as unreachable for years, and remove the host at once
			h.DownSince = s.Now
		}
	}

	// Convert each reservation's victims as decodeFormat1 does. In the JSON, "lines" holds the pools' states, and
	// "kept" a pool's reservations.
	var old struct {
		Lines []struct {
			Kept []struct {
				Moving bool `json:"moving"`
			} `json:"kept"`
		} `json:"lines"`
	}
	if err := json.Unmarshal(raw, &old); err != nil {
		return err
	}
	for i, l := range old.Lines[:min(len(old.Lines), len(s.PoolStates))] {
		for k, r := range s.PoolStates[i].Reservations {
			if r != nil && k < len(l.Kept) && l.Kept[k].Moving {
				r.ReclaimVictims, r.OtherVictims = nil, r.ReclaimVictims
			}
		}
	}
	return nil
}

// TaskOf returns the task that a fact is about, or 0.
func TaskOf(f Fact) work.TaskID { return state.TaskOf(f) }
