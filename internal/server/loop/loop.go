// Package loop is the server's event loop. It runs the scheduling engine, which turns input events into facts
// (journaled state changes), and is the only way to the engine's state. It has three operations:
//
//   - Apply passes an event to the engine, and returns when the resulting facts are durable.
//   - Queries (package query) return values from the committed state. Auth and View are lock-free snapshots
//     for authentication and metrics.
//   - Watch returns the facts after a sequence number.
//
// A single goroutine modifies the state. Events that arrive during a commit are batched into the next one. No reply,
// and no command to a site (a backend that runs tasks), is sent before its facts are in the journal. A panic in that
// goroutine ends the process.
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
	Watcher       Watcher              // optional
	SnapshotEvery int                  // facts between snapshots; default 20,000
	Log           *slog.Logger
	Machine       Machine

	// Trace returns the TRACEPARENT of an attempt, given the submitter's. If it is nil, the submitter's is used.
	Trace func(task work.TaskID, epoch uint32, parent string) string
}

// maxBatch bounds the events of one commit, so that a flood cannot delay the replies to earlier requests.
const maxBatch = 512

// Loop runs an engine in real time. It is safe for concurrent use.
type Loop struct {
	query.Reader

	cfg    Config
	inbox  chan request
	state  query.State // its mutex also guards writer
	writer *Writer
	feed   feed

	clock atomic.Pointer[clock] // nil unless the loop was started
	wall  func() time.Time      // replaced in tests

	scaling   sync.Map // pools with a scale-out call in flight
	samples   sync.Map // the latest []driver.Sample of each site
	view      atomic.Pointer[View]
	viewStale atomic.Bool
	auth      atomic.Pointer[AuthSnapshot]
	tokens    Tokens // from which auth gets its copies; guarded by the lock of state

	isFollower atomic.Bool
	background sync.WaitGroup
	cancel     context.CancelFunc // cancels the context that Start returned
	failure    atomic.Pointer[work.Error]
	done       chan struct{} // closed when the loop accepts no more events
}

// Open recovers the state from the journal. Call Start or Follow next.
func Open(ctx context.Context, cfg Config) (*Loop, error) {
	w, err := Recover(ctx, cfg.Engine, cfg.Journal, cmp.Or(cfg.SnapshotEvery, 20_000))
	if err != nil {
		return nil, err
	}
	w.realTime = true
	l := &Loop{
		cfg:    cfg,
		inbox:  make(chan request, 4*maxBatch),
		writer: w,
		wall:   time.Now,
		done:   make(chan struct{}),
		feed:   feed{last: w.seq, changed: make(chan struct{})},
	}
	l.state.ReadClock = l.now
	l.Reader = query.NewReader(&l.state)
	l.setQueryState(w)
	l.view.Store(l.takeView())
	l.loadAuth()
	return l, nil
}

// setQueryState makes queries read a writer's state.
func (l *Loop) setQueryState(w *Writer) {
	l.state.Engine = w.Engine
	l.state.Ledger = w.Ledger
	l.state.Rollouts = &w.Rollouts
}

// Start runs the loop until ctx ends or a commit fails. The channel then receives the commit's error, or the
// result of a final snapshot. Tasks keep running in either case.
//
// Services that act on query results must run under the returned context, which ends before a failed commit
// empties the state (see Err).
func (l *Loop) Start(ctx context.Context) (context.Context, <-chan error) {
	ctx, l.cancel = context.WithCancel(ctx)
	result := make(chan error, 1)
	go func() { result <- l.run(ctx) }()
	return ctx, result
}

// Err returns the error of a failed commit, or nil. Such a failure leaves the engine ahead of the journal, so
// the loop discards it, and queries find an empty state. If Err is nil after a query, the result is valid.
func (l *Loop) Err() error {
	if err := l.failure.Load(); err != nil {
		return err
	}
	return nil
}

// run must not defer its cleanup. After a panic the lock is still held, and waiting for a goroutine that
// needs it would hang the process instead of ending it.
func (l *Loop) run(ctx context.Context) error {
	l.startClock()
	l.post(ctx, engine.ResendAfterRecovery{}) // The engine resends the commands that a restart may have lost.
	if l.cfg.Pools != nil {
		l.post(ctx, engine.AdminChange{Change: engine.SetPools{Pools: l.cfg.Pools}})
	}
	for name, hosts := range l.orphanedHosts() { // Their site is no longer configured.
		l.post(ctx, engine.Inventory{Site: name, Partial: true, Unreachable: hosts})
	}
	for name, s := range l.cfg.Sites {
		l.background.Go(s.Watch(ctx, siteReporter{l, ctx, name})) // Watch returns the function to run.
	}
	l.background.Go(func() { l.publishViews(ctx) })

	err := l.processEvents(ctx)
	l.shutDown()
	if err != nil {
		_ = l.writer.snapshotResult(true /* wait */) // The commit's error matters more than a snapshot's.
		return err
	}
	l.state.Lock()
	defer l.state.Unlock()
	return l.writer.Snapshot(context.WithoutCancel(ctx))
}

// shutDown releases waiting callers and watches, and waits for the background goroutines.
func (l *Loop) shutDown() {
	l.cancel()
	close(l.done)
	l.feed.close()
	l.background.Wait()
}

// processEvents commits batches of events until ctx ends or a commit fails.
func (l *Loop) processEvents(ctx context.Context) error {
	timer := time.NewTimer(0)
	var batch []request
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
			batch = append(batch[:0], request{ev: engine.Tick{}})
		case r := <-l.inbox:
			batch = append(batch[:0], r)
		}
		for len(l.inbox) > 0 && len(batch) < maxBatch {
			batch = append(batch, <-l.inbox)
		}
		next, err := l.commit(ctx, batch)
		if err != nil {
			return err
		}
		timer.Reset(next)
	}
}

// commit applies a batch, sends its replies and commands, and returns the time until the engine's next deadline.
func (l *Loop) commit(ctx context.Context, batch []request) (time.Duration, error) {
	l.state.Lock()
	at, batch := l.advanceClock(batch)
	evs := make([]engine.Event, len(batch))
	for i, r := range batch {
		evs[i] = r.ev
	}
	out, err := l.writer.Apply(context.WithoutCancel(ctx), at, evs...)
	if err != nil {
		l.failure.Store(work.Unavailablef(
			"%s: the server is stopping, and the request may or may not have been stored", err))
		l.cancel()
		l.setQueryState(NewWriter(l.cfg.Engine)) // Hide the uncommitted state; see Err.
		l.state.Unlock()
		return 0, err
	}
	for i, r := range batch {
		if r.submitted != nil && out.Replies[i].Err == nil {
			*r.submitted = l.state.Submitted(out.Replies[i].Task)
		}
	}
	now := l.state.Now()
	deadline, hasDeadline := l.writer.NextDeadline()
	events := l.publishFacts(out, now) // Before the replies, so that a caller can watch from its own facts on.
	l.state.Unlock()

	for i, r := range batch {
		if reply := out.Replies[i]; r.reply != nil {
			r.reply <- reply
		} else if reply.Err != nil {
			l.cfg.Log.Warn("an event was refused", "event", fmt.Sprintf("%T", r.ev), "err", reply.Err)
		} else {
			for _, warning := range reply.Warnings {
				l.cfg.Log.Warn(warning)
			}
		}
	}
	l.dispatch(ctx, out)
	l.notifyWatcher(now, batch, out, events)
	if !hasDeadline {
		return time.Hour, nil
	}
	return max(deadline.Sub(now), 0), nil
}

// dispatch performs the side effects of a committed batch.
func (l *Loop) dispatch(ctx context.Context, out Batch) {
	for _, command := range out.Commands {
		l.sendCommand(ctx, command)
	}
	if out.SnapshotErr != nil {
		l.cfg.Log.Warn("cannot store a snapshot; the journal grows until a retry succeeds", "err", out.SnapshotErr)
	}
	for _, f := range out.Facts {
		switch x := f.(type) {
		case engine.ScaleOutRequested:
			l.scaleOut(ctx, x)
		case engine.ModeSet:
			if x.By == engine.ByThrashGuard {
				l.cfg.Log.Warn("a pool fell back to static: it stays so until its mode is set again",
					"pool", x.Pool, "why", x.Reason, "log", x.Log)
			}
		}
	}
}

// Inspect calls f with the engine, under the lock. It is for seeding watchers before the loop starts, and for
// tests. The architecture test rejects other uses: add a query instead.
func (l *Loop) Inspect(f func(*engine.Engine)) {
	l.state.Lock()
	defer l.state.Unlock()
	f(l.state.Engine)
}
