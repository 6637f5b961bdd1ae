package loop

import (
	"context"
	"errors"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal"
)

// ErrFarBehind ends Follow when the journal no longer has, or no longer agrees with, what
// this host knows: open another host from it.
var ErrFarBehind = errors.New("this server fell behind the journal and must reload its state")

// errFollows answers calls to a host that only follows.
var errFollows = work.Errorf(work.CodeUnavailable, "this server is not the leader: send the request to the leader")

// Follow keeps the state, in place of Run, as another server's journal says, until ctx
// ends or the journal cannot be followed. Readers and subscribers see what they would see
// at the other server, a little later; Do refuses. Nothing is observed, started or stored.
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

// hear takes over a fact that another server decided.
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

// Follows reports whether this host replays the journal of a leader, and so takes no events.
func (h *Host) Follows() bool { return h.follows.Load() }
