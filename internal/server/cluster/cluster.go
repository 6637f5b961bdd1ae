// Package cluster makes one server a member of several that share a journal: it follows whoever leads, answers reads,
// passes writes on, and leads when nobody else does.
//
// A follower costs what the facts cost, and two questions to the store each second; a write costs one hop more.
package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Config is what a member needs of the server around it.
type Config struct {
	Journal journal.Shared
	URL     string        // where others reach this server
	CA      string        // file with certificates: who is in it is trusted to lead; "" = whom this machine trusts
	Lease   time.Duration // how long a lead lasts that is not renewed
	Log     *slog.Logger

	// OneLead is for a site that only the leader watches. Followers ask the leader for output, and
	// a server ends when its lead does.
	OneLead bool

	Open    func(context.Context) (*loop.Host, error)            // reads the state from the journal
	Fetch   func(context.Context) error                          // comes before Take; after an error this server follows again
	Take    func(*loop.Host) error                               // comes before a host leads; an error ends the server, as only a person can help
	Begin   func(context.Context, *loop.Host) error              // is told a host that leads, before anybody asks it
	Handler func(*loop.Host) http.Handler                        // the API and the page
	Role    func(leads bool, behind uint64, heard time.Duration) // for metrics: facts that are not here yet, and since when
}

// Member is one server among several. It answers HTTP as what it is now.
type Member struct {
	Config

	handles atomic.Pointer[http.Handler]
	leader  atomic.Pointer[string] // its URL; nil while none is known
	decides atomic.Pointer[loop.Host]
	foreign atomic.Bool // the tasks run where this server cannot see them
}

// New makes a member, which says that it has just started until Run does more.
func New(c Config) *Member {
	m := &Member{Config: c}
	m.handle(unavailable("this server has just started: try again in a moment"))
	return m
}

// Alive asks the host that decides, if there is one: a lead that ends is no fault, and one who follows waits through
// whatever the store does.
func (m *Member) Alive(ctx context.Context) error {
	h := m.decides.Load()
	if h == nil {
		return nil
	}
	err := h.Turns(ctx)
	if m.decides.Load() != h {
		err = nil
	}
	return err
}

// resignWait bounds giving the lead back.
const resignWait = 5 * time.Second

// Run follows and leads in turn until ctx ends, or the journal cannot be used any more.
func (m *Member) Run(ctx context.Context) error {
	for {
		lost, err := m.follow(ctx)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the end was asked for
		}
		if err != nil {
			return err
		}
		failed := m.lead(ctx, lost)
		if failed != nil && ctx.Err() == nil {
			m.Log.Error("this server is stepping down as leader", "err", failed)
		}
		bound, done := context.WithTimeout(context.WithoutCancel(ctx), resignWait)
		if err := m.Journal.Resign(bound); err != nil {
			m.Log.Debug("cannot release the leader lease; it will expire", "err", err)
		}
		done()
		m.leader.Store(nil)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the end was asked for
		}
		if no, is := errors.AsType[*refusal](failed); is {
			return no.error
		}
		if m.OneLead {
			return errors.New("this server lost leadership and is exiting: restart it, and it joins as a follower")
		}
	}
}

// follow keeps up with whoever leads until this server does.
func (m *Member) follow(ctx context.Context) (lost <-chan struct{}, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		lost <-chan struct{}
		err  error
	}
	won := make(chan result, 1)
	go func() {
		for said := false; ; said = true {
			lost, err := m.Journal.Lead(ctx, m.URL)
			if e, ours := errors.AsType[*journal.Error](err); !ours || e.Code != journal.ErrSite {
				won <- result{lost, err}
				return
			}
			if !said {
				m.Log.Warn("this server cannot become leader and stays a follower", "why", err)
			}
			select { // the journal may be moved here meanwhile
			case <-ctx.Done():
			case <-time.After(5 * m.Lease):
			}
		}
	}()
	for {
		know := newHeard(time.Now())
		h, err := m.state(ctx)
		if err != nil {
			return nil, err
		}
		m.Role(false, 0, 0)
		followed := make(chan error, 1)
		here, stop := context.WithCancel(ctx)
		go func() { followed <- h.Follow(here, m.Journal) }()
		go m.lag(here, h, know)
		m.serveAs(ctx, h, know)
		for waiting := true; waiting; {
			select {
			case r := <-won:
				stop()
				err := <-followed
				if r.err != nil {
					err = r.err
				} else if errors.Is(err, loop.ErrFarBehind) || err == nil {
					return r.lost, nil
				}
				return nil, err
			case err := <-followed:
				waiting = false
				if !errors.Is(err, loop.ErrFarBehind) {
					stop()
					return nil, err
				}
				m.Log.Warn("reloading the state from the journal", "why", err)
			}
		}
		stop()
	}
}

// state reads it from the journal, and waits through failures of the store that may pass.
func (m *Member) state(ctx context.Context) (*loop.Host, error) {
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
		h, err := m.Open(ctx)
		if err == nil {
			return h, nil
		}
		e, ours := errors.AsType[*journal.Error](err)
		if !ours || e.Code != journal.ErrFailed && e.Code != journal.ErrCorrupt || e.Code == journal.ErrCorrupt && pause > time.Second {
			return nil, err // where another store answers from now on, it may look damaged, once
		}
		m.Log.Warn("cannot load the state yet", "err", err)
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(pause):
		}
	}
}

// refusal ends a server that must not lead, as only a person can put that right.
type refusal struct{ error }

// lead decides, until the lead is lost or ctx ends.
func (m *Member) lead(ctx context.Context, lost <-chan struct{}) error {
	began := time.Now()
	m.handle(unavailable("this server is becoming leader: try again in a moment"))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-lost:
			cancel()
		case <-ctx.Done():
		}
	}()
	h, err := m.state(ctx)
	if err != nil {
		return err
	}
	if err := m.Fetch(ctx); err != nil {
		select { // Another server may be able to, and should get the chance.
		case <-time.After(m.Lease / 3):
		case <-ctx.Done():
		}
		return err
	}
	if err := m.Take(h); err != nil {
		return &refusal{err}
	}
	ended := make(chan error, 1)
	go func() {
		defer cancel()
		ended <- h.Run(ctx)
	}()
	if err = m.Begin(ctx, h); err == nil {
		m.Role(true, 0, 0)
		m.serveAs(ctx, h, nil)
		m.decides.Store(h)
		m.Log.Info("this server is the leader", "url", m.URL, "after", time.Since(began).Round(time.Millisecond), "facts", h.LastEvent())
		<-ctx.Done()
		m.decides.Store(nil)
	}
	cancel()
	m.handle(unavailable("this server is no longer the leader: try again in a moment"))
	m.Role(false, 0, 0)
	select {
	case e := <-ended:
		return errors.Join(err, e)
	case <-time.After(stuckWait):
		// A call of a driver that hangs must not keep this server from following again.
		return fmt.Errorf("shutdown is stuck and was abandoned after %s", stuckWait)
	}
}

// stuckWait is how long the end of a host is waited for.
const stuckWait = 10 * time.Second
