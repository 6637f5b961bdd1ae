package cluster

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// pollInterval is how often a follower polls the journal's status.
const pollInterval = 500 * time.Millisecond

// pollStatus tracks the leader's address and this follower's replication lag until ctx ends.
func (m *Member) pollStatus(ctx context.Context, l *loop.Loop, lag *lagTracker) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		polledAt := time.Now()
		s, err := m.Journal.Status(ctx)
		if ctx.Err() != nil {
			return
		}
		behind := uint64(0)
		if err == nil {
			m.noteLeader(s)
			replayed := l.LastEvent()
			behind = s.Last - min(s.Last, replayed)
			lag.observe(polledAt, s.Last, replayed)
		}
		m.ReportRole(false /* isLeader */, behind, lag.staleness(time.Now()))
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (m *Member) noteLeader(s journal.Status) {
	// SiteMismatch means that the journal's tasks run on another host or cluster. Store it before the leader's URL,
	// because the proxy needs it to interpret a loopback address.
	m.remoteSite.Store(s.SiteMismatch)
	if s.Leader != "" && !s.Self {
		m.leaderURL.Store(&s.Leader)
	} else {
		m.leaderURL.Store(nil)
	}
}

// lagTracker tracks the latest time up to which a follower has replayed every journal record. The follower's responses
// and authentication are as of that time: a token revoked since then still works here.
type lagTracker struct {
	syncedAt   atomic.Pointer[time.Time]
	targetTime time.Time // the time of the poll that returned targetSeq
	targetSeq  uint64
}

func newLagTracker(at time.Time) *lagTracker {
	t := &lagTracker{targetTime: at}
	t.syncedAt.Store(&at)
	return t
}

// observe records a poll, given the last sequence numbers in the journal and on this follower. Under continuous
// writes a follower never matches the latest poll, so it is also compared with an earlier one.
//
// For example, a poll at 10:00 finds record 100 in the journal, which becomes the target. At the next poll the journal
// is at 120 and the follower at 110. It has passed the target, so it is in sync as of 10:00, and 120 is the new target.
func (t *lagTracker) observe(polledAt time.Time, stored, replayed uint64) {
	if replayed >= t.targetSeq {
		synced := t.targetTime
		t.targetTime, t.targetSeq = polledAt, stored
		if replayed >= stored {
			synced = polledAt
		}
		t.syncedAt.Store(&synced)
	}
}

func (t *lagTracker) staleness(now time.Time) time.Duration { return now.Sub(*t.syncedAt.Load()) }

// staleAfter is the lag at which a follower stops serving the API. It allows for a leader election or a Redis
// failover.
func (m *Member) staleAfter() time.Duration { return max(5*m.Lease, 5*time.Second) }
