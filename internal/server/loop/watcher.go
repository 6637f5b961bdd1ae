package loop

import (
	"context"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Watcher receives every commit and view, whereas a subscriber that calls Loop.Watch can fall behind and miss events. A
// Watcher must not modify its arguments. It is called on the writer's goroutine, so wrap one that can block in an
// AsyncWatcher.
//
// A view is an immutable snapshot for metrics. The writer is the goroutine that applies requests to the engine.
type Watcher interface {
	Commit(Commit)
	Published(*View)
}

// AsyncWatcher buffers commits and views, and delivers them to other watchers outside the writer's goroutine.
type AsyncWatcher struct {
	Watchers []Watcher

	drainMu sync.Mutex
	mu      sync.Mutex // guards commits and views
	commits []Commit
	views   []*View
	wake    chan struct{}
}

// NewAsyncWatcher returns a watcher that buffers until Run or Drain is called.
func NewAsyncWatcher(watchers ...Watcher) *AsyncWatcher {
	return &AsyncWatcher{Watchers: watchers, wake: make(chan struct{}, 1)}
}

// Commit implements Watcher.
func (a *AsyncWatcher) Commit(c Commit) { a.enqueue(func() { a.commits = append(a.commits, c) }) }

// Published implements Watcher.
func (a *AsyncWatcher) Published(v *View) { a.enqueue(func() { a.views = append(a.views, v) }) }

func (a *AsyncWatcher) enqueue(add func()) {
	a.mu.Lock()
	add()
	a.mu.Unlock()
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// Run delivers updates until ctx ends.
func (a *AsyncWatcher) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.wake:
			a.Drain()
		}
	}
}

// Drain delivers all buffered updates before it returns.
func (a *AsyncWatcher) Drain() {
	a.drainMu.Lock()
	defer a.drainMu.Unlock()
	a.mu.Lock()
	commits, views := a.commits, a.views
	a.commits, a.views = nil, nil
	a.mu.Unlock()
	for _, w := range a.Watchers {
		for _, v := range views {
			w.Published(v)
		}
		for _, c := range commits {
			w.Commit(c)
		}
	}
}

// Commit is the durable result of a batch of requests to the engine. Each request is an engine.Event. The type Event of
// this package is their output: a state change as subscribers see it.
type Commit struct {
	At          work.Time
	Events      []Event // the committed state changes (facts), in order
	Refused     []Refusal
	Requests    int           // the number of requests in the batch
	StepTime    time.Duration // time spent in the engine
	StoreTime   time.Duration // time spent in the journal; 0 if there were no facts
	SnapshotErr error         // the error of a failed snapshot
}

// Refusal is an event that the engine rejected.
type Refusal struct {
	Event engine.Event
	Err   error
}

// notifyWatcher marks the view as stale and notifies the watcher.
func (l *Loop) notifyWatcher(at work.Time, batch []request, out Batch, events []Event) {
	if len(out.Facts) > 0 {
		l.viewStale.Store(true)
	}
	if l.cfg.Watcher == nil {
		return
	}
	c := Commit{
		At:          at,
		Events:      events,
		Requests:    len(batch),
		StepTime:    out.StepTime,
		StoreTime:   out.StoreTime,
		SnapshotErr: out.SnapshotErr,
	}
	for i, r := range out.Replies {
		if r.Err != nil {
			c.Refused = append(c.Refused, Refusal{batch[i].ev, r.Err})
		}
	}
	l.cfg.Watcher.Commit(c)
}
