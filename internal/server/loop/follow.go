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

var errNotLeader = work.Unavailablef("this server is not the leader: send the request to the leader")

// Follow is the alternative to Start for a follower. It replays the leader's journal records until ctx ends or the
// journal fails. Queries and watches work with a small lag, and Apply fails. A follower neither controls tasks nor
// writes the journal.
func (l *Loop) Follow(ctx context.Context, from journal.Shared) error {
	l.isFollower.Store(true)
	ctx, l.cancel = context.WithCancel(ctx)
	l.background.Go(func() { l.publishViews(ctx) })
	refuseSnapshot := func(uint64, []byte) error { return ErrFarBehind }
	err := from.Follow(ctx, l.LastEvent(), refuseSnapshot, l.replayRecord)
	l.shutDown() // Not deferred, so that a panic ends the process; see run.
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// replayRecord applies one of the leader's records.
func (l *Loop) replayRecord(seq uint64, rec []byte) error {
	l.state.Lock()
	at, f, err := l.writer.replay(seq, rec)
	if err != nil {
		l.state.Unlock()
		return err
	}
	batch := Batch{Facts: []engine.Fact{f}, First: seq}
	events := l.publishFacts(batch, at)
	l.state.Unlock()
	l.notifyWatcher(at, nil, batch, events)
	return nil
}

// IsFollower reports whether this loop replays a leader's journal, and so rejects events.
func (l *Loop) IsFollower() bool { return l.isFollower.Load() }
