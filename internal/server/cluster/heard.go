package cluster

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/server/loop"
)

// lagEvery is how often a follower polls the journal's status.
const lagEvery = 500 * time.Millisecond

// lag tracks the leader's address and this follower's replication lag until ctx ends.
func (m *Member) lag(ctx context.Context, h *loop.Host, know *heard) {
	tick := time.NewTicker(lagEvery)
	defer tick.Stop()
	for {
		asked := time.Now()
		s, err := m.Journal.Status(ctx)
		if ctx.Err() != nil {
			return
		}
		behind := uint64(0)
		if err == nil {
			m.leader.Store(nil)
			m.foreign.Store(s.Elsewhere) // Set this first, because the proxy needs it to interpret a loopback address.
			if s.Leader != "" && !s.Self {
				m.leader.Store(&s.Leader)
			}
			have := h.LastEvent()
			behind = s.Last - min(s.Last, have)
			know.look(asked, s.Last, have)
		}
		m.Role(false, behind, know.since(time.Now()))
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// heard tracks the latest time up to which a follower has replayed every fact. Its responses and authentication
// are as of that time: a token revoked since then still works here.
type heard struct {
	at     atomic.Pointer[time.Time]
	marked time.Time // the time of the poll that returned targetSeq
	last   uint64
}

func newHeard(at time.Time) *heard {
	k := &heard{marked: at}
	k.at.Store(&at)
	return k
}

// look records a poll, given the last sequence numbers in the journal and on this follower. Under continuous
// writes a follower never matches the latest poll, so it is also compared with an earlier one.
func (k *heard) look(asked time.Time, stored, have uint64) {
	if have >= k.last {
		level := k.marked
		if k.marked, k.last = asked, stored; have >= stored {
			level = asked
		}
		k.at.Store(&level)
	}
}

func (k *heard) since(now time.Time) time.Duration { return now.Sub(*k.at.Load()) }

// staleAfter is the lag at which a follower stops serving the API. It allows for a leader election or a Redis
// failover.
func (m *Member) staleAfter() time.Duration { return max(5*m.Lease, 5*time.Second) }
