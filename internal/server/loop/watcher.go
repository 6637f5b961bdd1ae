package loop

import (
	"context"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Watcher receives every commit and view, whereas a caller of Watch can fall behind and miss events. It must not
// modify its arguments. The writer calls Config.Watch directly, so wrap anything that can block in an
// AsyncWatcher.
type Watcher interface {
	Commit(Commit)
	Published(*View)
}

// Follower buffers commits and views, and delivers them to other watchers outside the writer's goroutine.
type Follower struct {
	To []Watcher

	telling sync.Mutex
	mu      sync.Mutex // guards commits and views
	commits []Commit
	views   []*View
	wake    chan struct{}
}

// NewFollower returns a watcher that buffers until Run or Drain is called.
func NewFollower(to ...Watcher) *Follower { return &Follower{To: to, wake: make(chan struct{}, 1)} }

// Commit implements Watcher.
func (f *Follower) Commit(c Commit) { f.keep(func() { f.commits = append(f.commits, c) }) }

// Published implements Watcher.
func (f *Follower) Published(v *View) { f.keep(func() { f.views = append(f.views, v) }) }

func (f *Follower) keep(add func()) {
	f.mu.Lock()
	add()
	f.mu.Unlock()
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// Run delivers updates until ctx ends.
func (f *Follower) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.wake:
			f.Drain()
		}
	}
}

// Drain delivers all buffered updates before it returns.
func (f *Follower) Drain() {
	f.telling.Lock()
	defer f.telling.Unlock()
	f.mu.Lock()
	commits, views := f.commits, f.views
	f.commits, f.views = nil, nil
	f.mu.Unlock()
	for _, w := range f.To {
		for _, v := range views {
			w.Published(v)
		}
		for _, c := range commits {
			w.Commit(c)
		}
	}
}

// Commit is the durable result of a batch of events.
type Commit struct {
	At      work.Time
	Events  []Event // the facts, in order
	Refused []Refusal
	Asked   int           // the number of events in the batch
	Stepped time.Duration // time spent in the engine
	Stored  time.Duration // time spent in the journal; 0 if there were no facts
	Unsaved error         // the error of a failed snapshot
}

// Refusal is an event that the engine rejected.
type Refusal struct {
	Event engine.Event
	Err   error
}

// tell marks the view as stale and notifies the watcher.
func (h *Host) tell(at work.Time, batch []request, out Batch, events []Event) {
	if len(out.Facts) > 0 {
		h.viewStale.Store(true)
	}
	if h.cfg.Watch == nil {
		return
	}
	c := Commit{At: at, Events: events, Asked: len(batch), Stepped: out.Stepped, Stored: out.Stored, Unsaved: out.Unsaved}
	for i, r := range out.Replies {
		if r.Err != nil {
			c.Refused = append(c.Refused, Refusal{batch[i].ev, r.Err})
		}
	}
	h.cfg.Watch.Commit(c)
}
