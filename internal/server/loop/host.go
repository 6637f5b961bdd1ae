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
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/rollout"
	"github.com/gpupool/gpupool/internal/site"
)

// Config wires a Host.
type Config struct {
	Engine        engine.Config
	Journal       journal.Journal
	Sites         map[string]site.Site // by the name that their hosts carry
	Pools         []work.Pool          // told before the sites tell of their hosts; nil: as they are
	ScaleOut      ScaleOut             // nil: none
	Watch         Watcher              // nil: nobody
	SnapshotEvery int                  // facts between snapshots; default 20,000
	Log           *slog.Logger

	// Trace is what the process of a task at an epoch gets as TRACEPARENT, given what the
	// client sent; nil: just that.
	Trace func(task work.TaskID, epoch uint32, parent string) string
}

// maxBatch bounds the events of one commit, so that a flood cannot hold up the
// replies to those who came first.
const maxBatch = 512

// errStopped answers calls that come after the end.
var errStopped = work.Errorf(work.CodeUnavailable, "the server is stopping: try again when it is back")

type request struct {
	ev    engine.Event
	reply chan Reply // nil when nobody waits
	then  func(*engine.Engine, work.TaskID)
}

// Host runs an engine in real time.
type Host struct {
	cfg   Config
	inbox chan request

	mu     sync.Mutex // held from the first Step of a batch until it is durable, and by readers: a question may try placements out
	writer *Writer
	clock  clock
	wall   func() time.Time // the wall clock: it may jump
	began  time.Time        // when the clock did

	feed    *feed
	asking  sync.Map // pools whose call for more GPUs is not back yet
	edges   sync.WaitGroup
	samples sync.Map // the newest []driver.Sample of each site
	view    atomic.Pointer[View]
	known   atomic.Pointer[Known]
	changes atomic.Uint64 // counts what a new View would show
	follows atomic.Bool   // another server decides
	done    chan struct{} // closed when Run or Follow has ended
}

// Open recovers the state from the journal. Nothing happens until Run.
func Open(ctx context.Context, cfg Config) (*Host, error) {
	w, err := Recover(ctx, cfg.Engine, cfg.Journal, cmp.Or(cfg.SnapshotEvery, 20_000))
	if err != nil {
		return nil, err
	}
	h := &Host{cfg: cfg, inbox: make(chan request, 4*maxBatch), writer: w, wall: time.Now, done: make(chan struct{})}
	h.feed = newFeed(w.seq)
	h.writer.timed, h.writer.beside = cfg.Watch != nil, true
	h.view.Store(h.takeView())
	h.known.Store(knownBy(w.Engine))
	return h, nil
}

// Run serves until ctx ends, then stores a snapshot and returns nil. It returns
// an error when the journal fails: then nothing undurable has left, running
// tasks are unharmed, and a new process recovers.
func (h *Host) Run(ctx context.Context) error {
	defer close(h.done)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer h.edges.Wait()
	defer cancel(errStopped) // runs before Wait
	h.began = time.Now()
	h.clock = newClock(h.writer.Engine.Now(), work.TimeOf(h.wall()))

	h.post(ctx, engine.Resume{})
	if h.cfg.Pools != nil {
		h.post(ctx, engine.SetPools{Pools: h.cfg.Pools})
	}
	for name, hosts := range h.unserved() {
		h.post(ctx, engine.Inventory{Driver: name, Part: true, Away: hosts})
	}
	for name, s := range h.cfg.Sites {
		h.edges.Go(s.Watch(ctx, ears{h, ctx, name}))
	}
	h.edges.Go(func() { h.publish(ctx) })
	err := h.loop(ctx)
	h.feed.close()
	cancel(errStopped)
	h.edges.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil {
		h.writer.saved(true) //nolint:errcheck // what ended the host says more
		return err
	}
	return h.writer.Snapshot(context.WithoutCancel(ctx))
}

// loop is the one writer.
func (h *Host) loop(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var batch []request
	for {
		batch = batch[:0]
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
			batch = append(batch, request{ev: engine.Tick{}})
		case r := <-h.inbox:
			batch = append(batch, r)
		}
		for more := true; more && len(batch) < maxBatch; {
			select {
			case r := <-h.inbox:
				batch = append(batch, r)
			default:
				more = false
			}
		}
		next, err := h.apply(ctx, batch)
		if err != nil {
			return err
		}
		timer.Reset(next)
	}
}

// apply takes a batch and returns when the engine wants to be woken.
func (h *Host) apply(ctx context.Context, batch []request) (time.Duration, error) {
	evs := make([]engine.Event, len(batch))
	for i, r := range batch {
		evs[i] = r.ev
	}
	h.mu.Lock()
	out, err := h.writer.Apply(context.WithoutCancel(ctx), h.clock.now(work.TimeOf(h.wall()), time.Since(h.began)), evs...)
	now := h.writer.Engine.Now()
	deadline, wants := h.writer.NextDeadline()
	events := h.describe(out, now)
	if err == nil {
		h.learn(out.Facts)
		for i, r := range batch {
			if r.then != nil && out.Replies[i].Err == nil {
				r.then(h.writer.Engine, out.Replies[i].Task)
			}
		}
	}
	h.mu.Unlock()
	if err != nil {
		for _, r := range batch {
			r.answer(Reply{Err: work.Errorf(work.CodeUnavailable, "%s: nothing of this call took effect for sure; the server stops now", err)})
		}
		return 0, err
	}
	h.feed.publish(events) // Before the replies, so that a caller finds its own facts in the feed.
	for i, r := range batch {
		if e := out.Replies[i].Err; e != nil && r.reply == nil {
			h.cfg.Log.Warn("an event was refused", "event", fmt.Sprintf("%T", r.ev), "err", e)
		}
		r.answer(out.Replies[i])
	}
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
	h.tell(now, batch, out, events)
	if !wants {
		return time.Hour, nil
	}
	return max(deadline.Sub(now), 0), nil
}

func (r request) answer(x Reply) {
	if r.reply != nil {
		r.reply <- x
	}
}

// Do hands an event to the engine and waits until what follows is durable.
func (h *Host) Do(ctx context.Context, ev engine.Event) (work.TaskID, error) {
	x := h.do(ctx, request{ev: ev, reply: make(chan Reply, 1)})
	return x.Task, x.Err
}

// DoAll hands over events in their order and waits for all of them, which costs one commit or few.
func (h *Host) DoAll(ctx context.Context, evs []engine.Event) []Reply {
	all, out := make([]request, len(evs)), make([]Reply, len(evs))
	for i, ev := range evs {
		all[i] = request{ev: ev, reply: make(chan Reply, 1)}
		out[i].Err = h.hand(ctx, all[i])
	}
	for i, r := range all {
		if out[i].Err == nil {
			out[i] = h.answer(r)
		}
	}
	return out
}

// Renew keeps leases of outside clients, and returns those that could not be kept.
func (h *Host) Renew(ctx context.Context, leases []engine.Renew) ([]engine.Refusal, error) {
	x := h.do(ctx, request{ev: engine.RenewAll{Leases: leases}, reply: make(chan Reply, 1)})
	return x.Refused, x.Err
}

// Turns asks whether the loop turns: through it and the journal, as every call goes.
func (h *Host) Turns(ctx context.Context) error {
	_, err := h.Do(ctx, engine.Tick{})
	return err
}

// DoThen does an event, and when it is durable lets then look at the state that it led to,
// as Read would. While the writer is busy that spares whoever asks the wait for the lock,
// which is as long as a commit.
func (h *Host) DoThen(ctx context.Context, ev engine.Event, then func(*engine.Engine, work.TaskID)) (work.TaskID, error) {
	var fault any
	x := h.do(ctx, request{ev: ev, reply: make(chan Reply, 1), then: func(e *engine.Engine, id work.TaskID) {
		defer func() { fault = recover() }() // the fault of who looks is not the writer's
		then(e, id)
	}})
	if fault != nil {
		panic(fault)
	}
	return x.Task, x.Err
}

func (h *Host) do(ctx context.Context, r request) Reply {
	if err := h.hand(ctx, r); err != nil {
		return Reply{Err: err}
	}
	return h.answer(r)
}

// hand gives a request to the writer.
func (h *Host) hand(ctx context.Context, r request) error {
	if h.follows.Load() {
		return errFollows
	}
	select {
	case h.inbox <- r:
		return nil
	case <-h.done:
		return errStopped
	case <-ctx.Done():
		return ctx.Err()
	}
}

// answer waits for what the writer says to a request.
func (h *Host) answer(r request) Reply {
	select {
	case x := <-r.reply:
		return x
	case <-h.done:
		select { // it may have been answered just before the end
		case x := <-r.reply:
			return x
		default:
			return Reply{Err: errStopped}
		}
	}
}

// post hands over an event that nobody waits for.
func (h *Host) post(ctx context.Context, ev engine.Event) {
	select {
	case h.inbox <- request{ev: ev}:
	case <-ctx.Done():
	}
}

// Read lets f look at the state, all of it durable. f must be quick and must
// keep nothing that it did not copy.
func (h *Host) Read(f func(*engine.Engine)) {
	h.ReadBooks(func(e *engine.Engine, _ *accounting.Books) { f(e) })
}

// ReadBooks is Read for those who want to see the books too.
func (h *Host) ReadBooks(f func(*engine.Engine, *accounting.Books)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f(h.writer.Engine, h.writer.Books)
}

// Rollout returns a copy of the running rollout, else of the last one, else nil.
func (h *Host) Rollout() *rollout.Rollout {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.writer.Rollouts.Last()
}
