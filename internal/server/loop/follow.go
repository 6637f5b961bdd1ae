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
	defer close(h.done)
	ctx, cancel := context.WithCancel(ctx)
	views := make(chan struct{})
	go func() {
		defer close(views)
		h.publish(ctx)
	}()
	defer func() { <-views }()
	defer cancel()
	defer h.feed.close()
	err := from.Follow(ctx, h.LastEvent(), func(uint64, []byte) error { return ErrFarBehind }, h.hear)
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// hear applies one of the leader's records.
func (h *Host) hear(seq uint64, rec []byte) error {
	h.mu.Lock()
	at, f, err := h.writer.replay(seq, rec)
	if err != nil {
		h.mu.Unlock()
		return err
	}
	batch := Batch{Facts: []engine.Fact{f}, First: seq}
	h.learn(batch.Facts)
	events := h.describe(batch, at)
	h.mu.Unlock()
	h.feed.publish(events)
	h.tell(at, nil, batch, events)
	return nil
}

// Durable is the number of the newest fact in the state. Unlike LastEvent it counts a fact
// before the reply that follows from it has left.
func (h *Host) Durable() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.writer.seq
}

// Follows reports whether this loop replays a leader's journal, and so rejects events.
func (h *Host) Follows() bool { return h.follows.Load() }
