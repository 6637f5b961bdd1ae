package loop

import (
	"context"
	"errors"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal"
)

// ErrFarBehind means that the journal was compacted past this follower's state, or has diverged from it. Open a
// new Loop to recover.
var ErrFarBehind = errors.New("this server fell behind the journal and must reload its state")

var errFollows = work.Errorf(work.CodeUnavailable, "this server is not the leader: send the request to the leader")

// Follow is the alternative to Start for a follower. It replays the leader's facts until ctx ends or the journal
// fails. Queries and watches work with a small lag, and Apply fails. A follower neither contacts sites nor writes
// the journal.
func (h *Host) Follow(ctx context.Context, from journal.Shared) error {
	h.follows.Store(true)
	ctx, h.cancel = context.WithCancel(ctx)
	h.background.Go(func() { h.publish(ctx) })
	err := from.Follow(ctx, h.LastEvent(), func(uint64, []byte) error { return ErrFarBehind }, h.hear)
	h.shutDown() // Not deferred, so that a panic ends the process; see run.
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// hear applies one of the leader's records.
func (h *Host) hear(seq uint64, rec []byte) error {
	h.state.Lock()
	at, f, err := h.writer.replay(seq, rec)
	if err != nil {
		h.state.Unlock()
		return err
	}
	batch := Batch{Facts: []engine.Fact{f}, First: seq}
	events := h.publishFacts(batch, at)
	h.state.Unlock()
	h.tell(at, nil, batch, events)
	return nil
}

// Follows reports whether this loop replays a leader's journal, and so rejects events.
func (h *Host) Follows() bool { return h.follows.Load() }
