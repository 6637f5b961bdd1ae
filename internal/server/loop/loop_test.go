package loop

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func TestTaskRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		l := w.start()
		l.setUp()
		id := l.submit(spec("1/7", "10s"))
		if s := l.state(id); s != work.Starting {
			t.Errorf("the submitted task is %s, want starting: there is free capacity", s)
		}
		after(1900 * time.Millisecond) // Enabling MIG and creating an instance take two seconds.
		if s := l.state(id); s != work.Starting {
			t.Errorf("the task is %s while its slice is being created", s)
		}
		after(200 * time.Millisecond)
		if s := l.state(id); s != work.StateRunning {
			t.Errorf("the task is %s once its slice exists, want running", s)
		}
		after(10 * time.Second)
		if s := l.state(id); s != work.Succeeded {
			t.Errorf("the task's final state is %s", s)
		}
		failing := l.submit(spec("1", "1s", "badly"))
		after(5 * time.Second)
		if s := l.state(failing); s != work.Failed {
			t.Errorf("the failing task is %s", s)
		}
		l.checkConsistent()
		w.nothingHeld()
		if err := l.end(); err != nil {
			t.Error(err)
		}
	})
}

// Config.Pools is applied before the first inventory, which would otherwise be rejected.
func TestPoolsPrecedeFirstInventory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		w.cfg.Pools = []work.Pool{{Name: "p", Mode: work.Dynamic}}
		l := w.start()
		synctest.Wait()
		l.Inspect(func(e *engine.Engine) {
			if len(e.Hosts()) != 1 {
				t.Errorf("got %d hosts after the first inventory, want 1", len(e.Hosts()))
			}
		})
		_ = l.end()
	})
}

// slowJournal counts appends, and can block them.
type slowJournal struct {
	*memory.Journal
	gate    chan struct{} // nil = open
	appends int
}

func (j *slowJournal) Append(ctx context.Context, records [][]byte) (uint64, error) {
	j.appends++
	if j.gate != nil {
		<-j.gate
	}
	return j.Journal.Append(ctx, records)
}

// No reply, command or event is sent before its facts are durable. Events that arrive meanwhile share the next
// commit.
func TestDurableFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		slow := &slowJournal{Journal: w.journal}
		w.cfg.Journal = slow
		l := w.start()
		l.setUp()
		seen := l.LastEvent()
		slow.gate = make(chan struct{})
		before := slow.appends
		var replies sync.WaitGroup
		answered := make(chan work.TaskID, 20)
		for range 20 {
			replies.Go(func() { answered <- l.submit(spec("1/7", "1h")) })
			synctest.Wait()
		}
		after(time.Second)
		if len(answered) > 0 || len(l.Watch(seen).Events) > 0 {
			t.Errorf("%d replies and %d facts were sent before the journal commit", len(answered), len(l.Watch(seen).Events))
		}
		if inv, err := w.driver.Observe(t.Context()); err != nil || len(inv.Parts) > 0 {
			t.Errorf("commands were sent before their facts were committed: %+v, %v", inv.Parts, err)
		}
		close(slow.gate)
		replies.Wait()
		if got := slow.appends - before; got != 2 {
			t.Errorf("20 submissions took %d commits, want 2: the first, and the rest together", got)
		}
		if len(l.Watch(seen).Events) == 0 {
			t.Error("subscribers received no events")
		}
		_ = l.end()
	})
}

// slowSite holds up commands until its gate is closed.
type slowSite struct {
	site.Site
	gate chan struct{}
}

func (s slowSite) EnqueueCommand(w work.Command) error {
	<-s.gate
	return s.Site.EnqueueCommand(w)
}

// TestPublishedBeforeReply: a caller that follows events from now on must not be sent those of its own earlier call.
func TestPublishedBeforeReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		l := w.start()
		l.setUp()
		synctest.Wait()
		gate := make(chan struct{})
		l.Loop.state.Lock()
		for name, s := range l.cfg.Sites {
			l.cfg.Sites[name] = slowSite{s, gate}
		}
		l.Loop.state.Unlock()
		l.submit(spec("1", "1h"))
		if published, stored := l.LastEvent(), l.writer.Last(); published != stored {
			t.Errorf("at the reply, %d of %d facts are published", published, stored)
		}
		close(gate)
		_ = l.end()
	})
}

// ApplyAll keeps the order of events, batches them, and replies to each.
func TestApplyAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		slow := &slowJournal{Journal: w.journal}
		w.cfg.Journal = slow
		l := w.start()
		l.setUp()
		before := slow.appends
		evs := []engine.Event{engine.Submit{Spec: spec("1", "1h")}, engine.Submit{Spec: work.Spec{Tenant: "nobody"}}, engine.Submit{Spec: spec("1", "1h")}}
		got := l.ApplyAll(t.Context(), evs...)
		if got[0].Err != nil || got[1].Err == nil || got[2].Err != nil || got[2].Task <= got[0].Task {
			t.Errorf("the answers are %+v", got)
		}
		if n := slow.appends - before; n > 2 {
			t.Errorf("three events took %d commits, want two at most", n)
		}
		_ = l.end()
	})
}

// When the journal fails, the loop stops, callers get an error and no command is sent. A new loop resumes from the
// durable state.
func TestJournalFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		l := w.start()
		l.setUp()
		kept := l.submit(spec("1", "1m"))
		synctest.Wait() // The driver has received the allocation.
		w.journal.FailWith(func(op string) error { return errInjected })
		_, err := l.Apply(t.Context(), engine.Submit{Spec: spec("1", "1m")})
		var refused *work.Error
		if !errors.As(err, &refused) || refused.Code != work.CodeUnavailable {
			t.Errorf("the submission got %v, want unavailable", err)
		}
		if err := <-l.err; !errors.Is(err, errInjected) {
			t.Errorf("Run returned %v, want the journal's error", err)
		}
		if _, err := l.Apply(t.Context(), engine.Tick{}); err == nil {
			t.Error("a stopped loop accepted an event")
		}
		if inv, err := w.driver.Observe(t.Context()); err != nil || len(inv.Parts) != 1 {
			t.Errorf("got allocations %+v, %v; want only the first task's", inv.Parts, err)
		}
		w.journal.FailWith(nil)
		l = w.start()
		after(time.Second)
		if s := l.state(kept); s != work.StateRunning {
			t.Errorf("the earlier task is %s", s)
		}
		if s := l.state(kept + 1); s != "" {
			t.Errorf("the task that was not acknowledged is %s", s)
		}
		l.checkConsistent()
		_ = l.end()
	})
}

// failFrom lets the journal fail from its nth append on.
func failFrom(j *memory.Journal, n int) {
	seen := 0
	j.FailWith(func(op string) error {
		if op == "append" {
			if seen++; seen >= n {
				return errInjected
			}
		}
		return nil
	})
}

// The server crashes at each commit of a history in turn. After recovery, every acknowledged task must finish
// once, with the right result.
func TestCrashEverywhere(t *testing.T) {
	for n := 1; ; n++ {
		died := false
		synctest.Test(t, func(t *testing.T) { died = crashAt(t, n) })
		if t.Failed() {
			t.Fatalf("when the server died at commit %d", n)
		}
		if !died {
			t.Logf("%d commits, died at each", n-1)
			if n < 20 {
				t.Errorf("the history is too short for a meaningful test")
			}
			return
		}
	}
}

func crashAt(t *testing.T, n int) (died bool) {
	w := newWorld(t, "2x2xH100-80GB")
	l := w.start()
	l.setUp()
	failFrom(w.journal, n)
	specs := []work.Spec{spec("1/7", "5s"), spec("2", "3s"), spec("3g.40gb", "4s", "badly"), spec("1", "2s"), spec("1", "7s"), spec("2", "3s")}
	specs[3].Request.Members = 3
	acked := map[work.TaskID]work.Spec{}
	for i, s := range specs {
		s.IdempotencyKey = fmt.Sprint(i)
		if id, err := l.Apply(t.Context(), engine.Submit{Spec: s}); err == nil {
			acked[id] = s
		}
		after(time.Second)
	}
	l.Apply(t.Context(), engine.Cancel{Task: 5, By: "test"}) //nolint:errcheck // the server may be dead
	after(2 * time.Minute)
	select {
	case err := <-l.err:
		died = true
		if !errors.Is(err, errInjected) {
			t.Errorf("Run returned %v", err)
		}
	default:
		_ = l.end()
	}
	w.journal.FailWith(nil)
	l = w.start()
	for i, s := range specs { // Clients retry with the same idempotency keys.
		s.IdempotencyKey = fmt.Sprint(i)
		id, err := l.Apply(t.Context(), engine.Submit{Spec: s})
		if err != nil {
			t.Fatal(err)
		}
		if before, known := acked[id]; known && before.IdempotencyKey != s.IdempotencyKey {
			t.Errorf("task %d was acknowledged for keys %s and %s", id, before.IdempotencyKey, s.IdempotencyKey)
		}
		acked[id] = s
	}
	after(3 * time.Minute)
	for id, s := range acked {
		want := work.Succeeded
		if len(s.Command) > 1 {
			want = work.Failed
		}
		if got := l.state(id); got != want && got != work.StateCancelled {
			t.Errorf("task %d is %s, want %s", id, got, want)
		}
	}
	if len(acked) != len(specs) {
		t.Errorf("%d tasks for %d submissions", len(acked), len(specs))
	}
	l.checkConsistent()
	w.nothingHeld()
	if err := l.end(); err != nil {
		t.Error(err)
	}
	return died
}

// After a restart, the server adopts running programs, collects exit statuses, and stops orphans.
func TestAdoption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		l := w.start()
		l.setUp()
		short, long := l.submit(spec("1", "10s", "badly")), l.submit(spec("1", "1h"))
		after(5 * time.Second)
		if err := l.end(); err != nil {
			t.Fatal(err)
		}
		after(time.Minute) // the short one ends
		stray := runner.ID{Task: 99, Epoch: 1}
		w.runner.Start(t.Context(), runner.Spec{ID: stray, Command: []string{"1h"}}) //nolint:errcheck // it cannot fail
		l = w.start()
		after(time.Second)
		if s := l.state(short); s != work.Failed {
			t.Errorf("the task that exited in the meantime is %s, want failed", s)
		}
		if s := l.state(long); s != work.StateRunning {
			t.Errorf("the long-running task is %s", s)
		}
		if !w.runner.Program(stray).Stopped {
			t.Error("an orphaned process was left running")
		}
		if w.runner.Program(runner.ID{Task: uint64(long), Epoch: 1}).Stopped {
			t.Error("a process with an owner was stopped")
		}
		_ = l.end()
	})
}

func TestDriverFaults(t *testing.T) {
	for _, x := range []struct {
		name    string
		fault   func(w *world)
		heal    func(w *world)
		failing int // minimum number of failed allocations
	}{
		{"CreateSlices fails", func(w *world) { w.driver.FailCreateSlices(2, driver.ErrHardware) }, nil, 1}, // Both failures may hit the same attempt.
		{"CreateSlices fails halfway", func(w *world) { w.driver.FailCreateSlicesHalfway(1) }, nil, 1},
		{"Free fails halfway", func(w *world) { w.driver.FailFreesHalfway(2) }, nil, 0},
		{"the driver hangs", func(w *world) { w.driver.SetDelay(-1) }, func(w *world) { w.driver.SetDelay(0) }, 1},
		{"the driver is slow", func(w *world) { w.driver.SetDelay(3 * time.Second) }, nil, 0},
	} {
		t.Run(x.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, "2x2xH100-80GB")
				l := w.start()
				l.setUp()
				x.fault(w)
				s := spec("1/7", "5s")
				s.Request.Members = 2
				id := l.submit(s)
				after(40 * time.Second)
				if x.heal != nil {
					if s := l.state(id); s == work.Succeeded {
						t.Error("it ran although the driver was broken")
					}
					x.heal(w)
				}
				after(5 * time.Minute)
				failures := 0
				l.Inspect(func(e *engine.Engine) { failures = int(e.Task(id).Epoch) - 1 })
				if s := l.state(id); s != work.Succeeded || failures < x.failing {
					t.Errorf("at the end it is %s after %d failed allocations, want it done after %d at least", s, failures, x.failing)
				}
				l.checkConsistent()
				w.nothingHeld()
				_ = l.end()
			})
		})
	}
}

func TestHostLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "2x1xH100-80GB")
		l := w.start()
		l.setUp()
		id := l.submit(spec("1", "1m"))
		after(10 * time.Second)
		var on string
		l.Inspect(func(e *engine.Engine) { on = e.Hosts()[e.Task(id).Lease().Parts[0].Host].Info.Name })
		w.driver.LoseHost(on, true)
		after(20 * time.Second)
		var epoch uint32
		var now string
		l.Inspect(func(e *engine.Engine) {
			epoch = e.Task(id).Epoch
			now = e.Hosts()[e.Task(id).Lease().Parts[0].Host].Info.Name
		})
		if s := l.state(id); s != work.StateRunning || epoch != 2 || now == on {
			t.Errorf("after the loss of %s it is %s at epoch %d on %s", on, s, epoch, now)
		}
		w.driver.LoseHost(on, false)
		after(2 * time.Minute)
		if s := l.state(id); s != work.Succeeded {
			t.Errorf("the task's final state is %s", s)
		}
		if !w.runner.Program(runner.ID{Task: uint64(id), Epoch: 1}).Stopped {
			t.Error("the old member was not ended when its host came back")
		}
		l.checkConsistent()
		w.nothingHeld()
		_ = l.end()
	})
}

// Hosts of a site that is no longer configured get no new tasks, and can be removed.
func TestRemovedSite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "1xH100-80GB")
		l := w.start()
		l.setUp()
		if err := l.end(); err != nil {
			t.Fatal(err)
		}
		w.cfg.Sites = nil
		l = w.start()
		id := l.submit(spec("1", "1m"))
		after(10 * time.Second)
		if s := l.state(id); s != work.Queued {
			t.Errorf("a task for GPUs that no site serves is %s, want queued", s)
		}
		if _, err := l.Apply(t.Context(), engine.RemoveHost{Host: "fake-0001", By: "ann"}); err != nil {
			t.Error(err)
		}
		_ = l.end()
	})
}

func TestSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		w.cfg.SnapshotEvery = 40
		l := w.start()
		l.setUp()
		for range 20 {
			l.submit(spec("1/7", "1s"))
			after(5 * time.Second)
		}
		snapshots, records := countStored(t, w.journal)
		if snapshots != 1 || records > 50 {
			t.Errorf("the journal holds %d snapshots and %d records, want one and at most 50", snapshots, records)
		}
		l.checkConsistent()
		if err := l.end(); err != nil {
			t.Fatal(err)
		}
		w.journal.Open()
		if snapshots, records = countStored(t, w.journal); snapshots != 1 || records != 0 {
			t.Errorf("after the end the journal holds %d snapshots and %d records, want one and none", snapshots, records)
		}
		l = w.start()
		l.checkConsistent()
		_ = l.end()
	})
}

// A failed snapshot does not stop the loop. It is retried, but not at every commit.
func TestSnapshotFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		heard := &recordingWatcher{}
		w.cfg.SnapshotEvery, w.cfg.Watcher = 40, heard
		tries := 0
		w.journal.FailWith(func(op string) error {
			if op == "snapshot" {
				tries++
				return errInjected
			}
			return nil
		})
		l := w.start()
		l.setUp()
		var last work.TaskID
		for range 20 {
			last = l.submit(spec("1/7", "1s"))
			after(5 * time.Second)
		}
		if s := l.state(last); s != work.Succeeded {
			t.Errorf("the last task is %s", s)
		}
		if facts := int(l.LastEvent()); tries < 2 || tries > 1+(facts-40)/5 {
			t.Errorf("%d snapshots were tried over %d facts, want one after 40 and then one each 5 at most", tries, facts)
		}
		if heard.unsaved != tries {
			t.Errorf("the watcher was notified of %d of %d failures", heard.unsaved, tries)
		}
		w.journal.FailWith(nil)
		for range 2 {
			l.submit(spec("1/7", "1s"))
			after(5 * time.Second)
		}
		if snapshots, records := countStored(t, w.journal); snapshots != 1 || records > 20 {
			t.Errorf("the journal holds %d snapshots and %d records, want one and at most 20", snapshots, records)
		}
		if err := l.end(); err != nil {
			t.Fatal(err)
		}
	})
}

func countStored(t *testing.T, j journal.Journal) (snapshots, records int) {
	t.Helper()
	err := j.Load(t.Context(), func(uint64, []byte) error { snapshots++; return nil }, func(uint64, []byte) error { records++; return nil })
	if err != nil {
		t.Fatal(err)
	}
	return snapshots, records
}

func TestIdempotency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		l := w.start()
		l.setUp()
		s := spec("1/7", "1s")
		s.IdempotencyKey = "once"
		ids := make(chan work.TaskID, 10)
		var all sync.WaitGroup
		for range 10 {
			all.Go(func() { ids <- l.submit(s) })
		}
		all.Wait()
		first := <-ids
		for range 9 {
			if id := <-ids; id != first {
				t.Errorf("one key gave tasks %d and %d", first, id)
			}
		}
		_ = l.end()
	})
}

// A site that polls faster than the engine runs has at most one report in the inbox.
func TestSiteReportsDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, err := Open(t.Context(), newWorld(t, "1xH100-80GB").cfg) // It is never started, so reports stay queued.
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		defer close(h.done)
		go func() {
			for range 100 {
				siteReporter{h, ctx, "fake"}.ReportInventory(driver.Inventory{})
			}
		}()
		synctest.Wait()
		if n := len(h.inbox); n != 1 {
			t.Errorf("%d observations are queued in the inbox, want only the latest", n)
		}
	})
}
