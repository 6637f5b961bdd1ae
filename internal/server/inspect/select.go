package inspect

import (
	"context"
	"errors"
	"fmt"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/server/events"
)

// Filter selects facts, the state changes that the journal records. The zero value selects all that are stored.
type Filter struct {
	Task     uint64
	From, To uint64 // sequence numbers, inclusive; a To of 0 is no limit
	Tail     int    // only this many of the newest stored facts
	Follow   bool   // go on with new facts until ctx ends; needs a shared journal
}

// Select calls show for each fact that matches f.
func Select(ctx context.Context, cfg engine.Config, j journal.Journal, f Filter, show func(apitype.Event) error) error {
	shared, isShared := j.(journal.Shared)
	if f.Follow && !isShared {
		return errors.New("only a shared journal can be followed: for a single server use gpupool events -f")
	}
	s := &selector{Filter: f, cfg: cfg, show: show, tenants: map[work.TaskID]string{}}
	if err := j.Load(ctx, s.onSnapshot, s.onRecord); err != nil {
		return err
	}
	for _, ev := range s.tail {
		if err := show(ev); err != nil {
			return err
		}
	}
	if !f.Follow {
		return nil
	}
	s.Tail = 0 // From now on, show each event as it arrives.
	// The first callback receives a snapshot, which means that records after s.last are gone.
	return shared.Follow(ctx, s.last, func(uint64, []byte) error {
		return errors.New("the journal was compacted faster than it was read: run the command again")
	}, s.onRecord)
}

// selector turns the records of a journal into events.
type selector struct {
	Filter
	cfg     engine.Config
	show    func(apitype.Event) error
	tenants map[work.TaskID]string
	tail    []apitype.Event // held back until all stored records are read
	last    uint64          // sequence number of the latest record or snapshot read
}

func (s *selector) onSnapshot(seq uint64, state []byte) error {
	e, err := engine.Restore(s.cfg, state)
	if err != nil {
		return err
	}
	for _, t := range e.Tasks() {
		s.tenants[t.ID] = t.Tenant()
	}
	s.last = seq
	return nil
}

func (s *selector) onRecord(seq uint64, rec []byte) error {
	at, f, err := engine.Decode(rec)
	if err != nil {
		return fmt.Errorf("record %d: %w", seq, err)
	}
	if x, ok := f.(engine.Submitted); ok {
		s.tenants[x.Task] = x.Spec.Tenant
	}
	s.last = seq
	ev := events.Of(seq, at, f, s.tenants[engine.TaskOf(f)])
	otherTask := s.Task > 0 && ev.Task != s.Task
	outOfRange := seq < s.From || s.To > 0 && seq > s.To
	switch {
	case otherTask || outOfRange: // filtered out
	case s.Tail == 0:
		return s.show(ev)
	default: // Keep only the last Tail events.
		s.tail = append(s.tail[max(0, len(s.tail)+1-s.Tail):], ev)
	}
	return nil
}
