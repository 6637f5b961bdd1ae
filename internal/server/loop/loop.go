// Package loop runs the engine in the server, and is the only way to its state. It has three operations:
//
//   - Apply passes an event to the engine, and returns when the resulting facts are durable.
//   - Queries (package query) return values from the committed state. Auth and View are lock-free snapshots
//     for authentication and metrics.
//   - Watch returns the facts after a sequence number.
//
// One goroutine writes. All events that arrive during a commit share the next one, and no reply or command
// leaves before its facts are in the journal. A panic in that goroutine ends the process.
package loop

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site"
)

// Config holds the dependencies of a Loop.
type Config struct {
	Engine        engine.Config
	Journal       journal.Journal
	Sites         map[string]site.Site // by the driver name that their hosts report
	Pools         []work.Pool          // set before the sites report their hosts; nil keeps the stored pools
	ScaleOut      ScaleOut             // optional
	Watch         Watcher              // optional
	SnapshotEvery int                  // facts between snapshots; default 20,000
	Log           *slog.Logger

	// Trace returns the TRACEPARENT of an attempt, given the submitter's. If it is nil, the submitter's is used.
	Trace func(task work.TaskID, epoch uint32, parent string) string
}

// maxBatch bounds the events of one commit, so that a flood cannot delay the replies to earlier requests.
const maxBatch = 512

// Host runs an engine in real time. It is safe for concurrent use.
type Host struct {
	query.Reader

	cfg    Config
	inbox  chan request
	state  query.State // its mutex also guards writer
	writer *Writer
	feed   feed

	clock   clock
	wall    func() time.Time // replaced in tests
	started time.Time

	scaling   sync.Map // pools with a scale-out call in flight
	samples   sync.Map // the latest []driver.Sample of each site
	view      atomic.Pointer[View]
	viewStale atomic.Bool
	auth      atomic.Pointer[Known]

	follows    atomic.Bool
	background sync.WaitGroup
	cancel     context.CancelFunc // cancels the context that Start returned
	failure    atomic.Pointer[work.Error]
	done       chan struct{} // closed when the loop accepts no more events
}

// Open recovers the state from the journal. Call Start or Follow next.
func Open(ctx context.Context, cfg Config) (*Host, error) {
	w, err := Recover(ctx, cfg.Engine, cfg.Journal, cmp.Or(cfg.SnapshotEvery, 20_000))
	if err != nil {
		return nil, err
	}
	w.realTime = true
	h := &Host{
		cfg: cfg, inbox: make(chan request, 4*maxBatch), writer: w, wall: time.Now, done: make(chan struct{}),
		feed: feed{last: w.seq, changed: make(chan struct{})},
	}
	h.Reader = query.NewReader(&h.state)
	h.expose(w)
	h.view.Store(h.takeView())
	h.refreshAuth()
	return h, nil
}

// expose makes queries read a writer's state.
func (h *Host) expose(w *Writer) {
	h.state.Engine = w.Engine
	h.state.Books = w.Books
	h.state.Rollouts = &w.Rollouts
}

// Start runs the loop until ctx ends or a commit fails. The channel then receives the commit's error, or the
// result of a final snapshot. Tasks keep running in either case.
//
// Services that act on query results must run under the returned context, which ends before a failed commit
// empties the state (see Err).
func (h *Host) Start(ctx context.Context) (context.Context, <-chan error) {
	ctx, h.cancel = context.WithCancel(ctx)
	result := make(chan error, 1)
	go func() { result <- h.run(ctx) }()
	return ctx, result
}

// Err returns the error of a failed commit, or nil. Such a failure leaves the engine ahead of the journal, so
// the loop discards it, and queries find an empty state. If Err is nil after a query, the result is valid.
func (h *Host) Err() error {
	if err := h.failure.Load(); err != nil {
		return err
	}
	return nil
}

// run must not defer its cleanup. After a panic the lock is still held, and waiting for a goroutine that
// needs it would hang the process instead of ending it.
func (h *Host) run(ctx context.Context) error {
	h.started = time.Now()
	h.clock = newClock(h.writer.Engine.Now(), work.TimeOf(h.wall()))
	h.post(ctx, engine.Resume{})
	if h.cfg.Pools != nil {
		h.post(ctx, engine.SetPools{Pools: h.cfg.Pools})
	}
	for name, hosts := range h.unserved() {
		h.post(ctx, engine.Inventory{Driver: name, Part: true, Away: hosts})
	}
	for name, s := range h.cfg.Sites {
		h.background.Go(s.Watch(ctx, ears{h, ctx, name}))
	}
	h.background.Go(func() { h.publish(ctx) })

	err := h.processEvents(ctx)
	h.shutDown()
	if err != nil {
		_ = h.writer.saved(true) // The commit's error matters more than a snapshot's.
		return err
	}
	h.state.Lock()
	defer h.state.Unlock()
	return h.writer.Snapshot(context.WithoutCancel(ctx))
}

// shutDown releases waiting callers and watches, and waits for the background goroutines.
func (h *Host) shutDown() {
	h.cancel()
	close(h.done)
	h.feed.close()
	h.background.Wait()
}

// processEvents commits batches of events until ctx ends or a commit fails.
func (h *Host) processEvents(ctx context.Context) error {
	timer := time.NewTimer(0)
	var batch []request
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
			batch = append(batch[:0], request{ev: engine.Tick{}})
		case r := <-h.inbox:
			batch = append(batch[:0], r)
		}
		for len(h.inbox) > 0 && len(batch) < maxBatch {
			batch = append(batch, <-h.inbox)
		}
		next, err := h.commit(ctx, batch)
		if err != nil {
			return err
		}
		timer.Reset(next)
	}
}

// commit applies a batch, sends its replies and commands, and returns the time until the engine's next deadline.
func (h *Host) commit(ctx context.Context, batch []request) (time.Duration, error) {
	evs := make([]engine.Event, len(batch))
	for i, r := range batch {
		evs[i] = r.ev
	}
	h.state.Lock()
	out, err := h.writer.Apply(context.WithoutCancel(ctx), h.clock.now(work.TimeOf(h.wall()), time.Since(h.started)), evs...)
	if err != nil {
		h.failure.Store(work.Errorf(work.CodeUnavailable, "%s: the server is stopping, and the request may or may not have been stored", err))
		h.cancel()
		h.expose(NewWriter(h.cfg.Engine))
		h.state.Unlock()
		return 0, err
	}
	for i, r := range batch {
		if r.submitted != nil && out.Replies[i].Err == nil {
			*r.submitted = h.state.Submitted(out.Replies[i].Task)
		}
	}
	now := h.state.Now()
	deadline, hasDeadline := h.writer.NextDeadline()
	events := h.publishFacts(out, now) // Before the replies, so that a caller can watch from its own facts on.
	h.state.Unlock()

	for i, r := range batch {
		if reply := out.Replies[i]; r.reply != nil {
			r.reply <- reply
		} else if reply.Err != nil {
			h.cfg.Log.Warn("an event was refused", "event", fmt.Sprintf("%T", r.ev), "err", reply.Err)
		}
	}
	h.dispatch(ctx, out)
	h.tell(now, batch, out, events)
	if !hasDeadline {
		return time.Hour, nil
	}
	return max(deadline.Sub(now), 0), nil
}

// dispatch performs the side effects of a committed batch.
func (h *Host) dispatch(ctx context.Context, out Batch) {
	for _, w := range out.Commands {
		h.want(ctx, w)
	}
	if out.Unsaved != nil {
		h.cfg.Log.Warn("cannot store a snapshot; the journal grows until a retry succeeds", "err", out.Unsaved)
	}
	for _, f := range out.Facts {
		switch x := f.(type) {
		case engine.AskedForMore:
			h.scaleOut(ctx, x)
		case engine.ModeSet:
			if x.By == engine.ByGuard {
				h.cfg.Log.Warn("a pool fell back to static: it stays so until its mode is set again", "pool", x.Pool, "why", x.Reason, "log", x.Log)
			}
		}
	}
}

// Read calls f with the engine, under the lock. It is for seeding watchers before the loop starts, and for
// tests. The architecture test rejects other uses: add a query instead.
func (h *Host) Read(f func(*engine.Engine)) {
	h.state.Lock()
	defer h.state.Unlock()
	f(h.state.Engine)
}
