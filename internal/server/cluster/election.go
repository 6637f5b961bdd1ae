package cluster

import (
	"context"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/journal"
)

// Leave says that the server will exit once its requests have finished. From then on it leads only while no other
// server can.
func (m *Member) Leave() { m.leave() }

// HasStandby reports whether this leader could hand over now.
func (m *Member) HasStandby(ctx context.Context) bool {
	s, err := m.Journal.Status(ctx)
	return err == nil && s.HasStandby
}

// HasOtherLeader reports whether another server is known to lead.
func (m *Member) HasOtherLeader() bool {
	return m.leaderLoop.Load() == nil && m.leaderURL.Load() != nil
}

// awaitFirstRecords returns once another server has begun the journal, or has imported one. Meanwhile this server is
// ready, because a StatefulSet restarts its first pod only then. It holds model requests, whose keys it does not know.
func (m *Member) awaitFirstRecords(ctx context.Context) {
	const waiting = "the shared journal is empty: waiting for the first replica to begin it, or to import its own"
	m.ReportRole(false /* isLeader */, 0, 0)
	for logged := false; ; {
		s, err := m.Journal.Status(ctx)
		if err == nil && s.Last > 0 && s.Leader != journal.Tool {
			return
		}
		if err == nil && !logged {
			logged = true
			m.Log.Info(waiting)
			m.setHandler(leaderless(waiting))
		}
		if !sleep(ctx, pollInterval) {
			return
		}
	}
}

// electionResult is a term, which has ended once lost is closed, or the reason why this server can never have one.
type electionResult struct {
	lost <-chan struct{}
	err  error
}

// offerTerm campaigns until its result is received. A term can end before that, while the state is loading. After a
// Redis failover, that load may be waiting for lost writes, which only this server's next election can restore.
func (m *Member) offerTerm(ctx context.Context, election chan<- electionResult) {
	for ctx.Err() == nil {
		lost, err := m.campaign(ctx)
		select {
		case election <- electionResult{lost, err}:
			return
		case <-lost:
		case <-ctx.Done():
		}
	}
}

// campaign blocks until this server holds the leader lease.
func (m *Member) campaign(ctx context.Context) (lost <-chan struct{}, err error) {
	staying, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.leaving, cancel)()
	for logged := false; staying.Err() == nil && m.leaving.Err() == nil; logged = true {
		lost, err = m.Journal.Campaign(staying, m.URL)
		switch {
		case err != nil && staying.Err() != nil:
		case journal.CodeOf(err) != journal.ErrWrongSite:
			return lost, err
		case !logged:
			m.Log.Warn("this server cannot become leader and stays a follower", "why", err)
		}
		sleep(staying, 5*m.Lease) // An admin may run gpupool journal adopt meanwhile.
	}
	return m.campaignAsLastResort(ctx)
}

// campaignAsLastResort is campaign for a server that is leaving. Its successor may have been stopped too.
func (m *Member) campaignAsLastResort(ctx context.Context) (<-chan struct{}, error) {
	for sleep(ctx, pollInterval) {
		if s, err := m.Journal.Status(ctx); err != nil || s.Leader != "" || s.HasStandby {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, journal.RepairLeases*m.Lease)
		lost, err := m.Journal.Campaign(attempt, m.URL)
		cancel()
		if err == nil {
			return lost, nil
		}
	}
	return nil, ctx.Err()
}

// awaitHandover returns when the term ends, or when this server is leaving and another is ready to lead.
func (m *Member) awaitHandover(term context.Context) {
	select {
	case <-term.Done():
	case <-m.leaving.Done():
	}
	for ; term.Err() == nil; sleep(term, pollInterval) {
		if m.HasStandby(term) {
			m.Log.Info("this server is handing over to another, and finishes its open model requests")
			return
		}
	}
}

// retire leaves a member that cannot even follow, as after its successor has upgraded the data, with the one job of
// forwarding model requests.
func (m *Member) retire(ctx context.Context) {
	m.leave()
	poll := func() {
		if s, err := m.Journal.Status(ctx); err == nil {
			m.noteLeader(s)
		}
	}
	go func() {
		for poll(); sleep(ctx, pollInterval); {
			poll()
		}
	}()
	proxy, refuse := m.proxy(nil), unavailable("this server is stopping: use another")
	m.setHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if apitype.AsksModel(r.URL.Path) {
			proxy.ServeHTTP(w, r)
		} else {
			refuse.ServeHTTP(w, r)
		}
	}))
}

// sleep reports false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
