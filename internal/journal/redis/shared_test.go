package redis_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/journaltest"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
)

// store is one store, empty at first.
type store struct {
	Open   func() *redis.Journal // each is a server of its own; no lease may run out by itself during a test
	Expire func()                // ends the lease as time would, without telling the leader
}

// TestShared checks the contract of journal.Shared: one leader, fencing, and followers.
func TestShared(t *testing.T) {
	s := redistest.Start(t, "appendfsync", "everysec")
	place := func(t *testing.T) store {
		name := fmt.Sprintf("s%d", names.Add(1))
		return store{
			Open: func() *redis.Journal {
				return open(t, redis.Options{URL: s.URL() + "?name=" + name, Lease: time.Minute})
			},
			Expire: func() { s.Do("DEL", "gpupool:{"+name+"}:lease") },
		}
	}
	for _, x := range []struct {
		name string
		test func(t *testing.T, p store)
	}{
		{"one leads, and the next when it resigns", oneLeads}, {"who does not lead writes nothing", bystander},
		{"a deposed leader never writes again", deposed}, {"a leader leads again after another", again},
		{"a follower is told what comes", follow}, {"a follower that is far behind begins again", farBehind},
		{"a follower that is behind a snapshot hears of it", behindAll},
		{"a follower of nothing begins with nothing", fromNothing}, {"the end of a journal ends its lead", closing},
	} {
		t.Run(x.name, func(t *testing.T) { x.test(t, place(t)) })
	}
}

const soon = 20 * time.Second // longer than anything here takes

func leadsAt(t *testing.T, j *redis.Journal, url string) <-chan struct{} {
	t.Helper()
	bound, cancel := context.WithTimeout(ctx, soon)
	defer cancel()
	lost, err := j.Lead(bound, url)
	must(t, err)
	return lost
}

func refused(t *testing.T, j *redis.Journal) {
	t.Helper()
	if _, err := j.Append(ctx, [][]byte{[]byte("late")}); code(err) != journal.ErrDeposed {
		t.Fatalf("an append got %v, want %s", err, journal.ErrDeposed)
	}
	if err := j.Snapshot(ctx, 1, []byte("late")); code(err) != journal.ErrDeposed {
		t.Fatalf("a snapshot got %v, want %s", err, journal.ErrDeposed)
	}
}

func ended(t *testing.T, lost <-chan struct{}) {
	t.Helper()
	select {
	case <-lost:
	case <-time.After(soon):
		t.Fatal("the lead is lost, and its channel is not closed")
	}
}

func status(t *testing.T, j *redis.Journal, want journal.Status) {
	t.Helper()
	got, err := j.Status(ctx)
	must(t, err)
	if got != want {
		t.Fatalf("status %+v, want %+v", got, want)
	}
}

func oneLeads(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	status(t, a, journal.Status{})
	leadsAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "1")
	status(t, a, journal.Status{Leader: "http://a", Self: true, Last: 1})
	status(t, b, journal.Status{Leader: "http://a", Last: 1})
	short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	if _, err := b.Lead(short, "http://b"); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("a second server leads beside the first (%v)", err)
	}
	must(t, a.Resign(ctx))
	refused(t, a)
	leadsAt(t, b, "http://b")
	if got := journaltest.AppendAll(t, b, "2"); got != 2 {
		t.Fatalf("the next leader's first record is %d, want 2", got)
	}
	status(t, a, journal.Status{Leader: "http://b", Last: 2})
	must(t, errors.Join(a.Close(), b.Close()))
}

func bystander(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	refused(t, a)
	leadsAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "1")
	refused(t, b)
	journaltest.Expect(t, b, journaltest.Content{Seqs: []uint64{1}, Records: []string{"1"}})
	must(t, errors.Join(a.Close(), b.Close()))
}

func deposed(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	lost := leadsAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "1")
	p.Expire()
	leadsAt(t, b, "http://b")
	refused(t, a) // it has not heard yet
	journaltest.AppendAll(t, b, "2")
	refused(t, a)
	ended(t, lost)
	journaltest.Expect(t, b, journaltest.Content{Seqs: []uint64{1, 2}, Records: []string{"1", "2"}})
	must(t, b.Snapshot(ctx, 2, []byte("12")))
	refused(t, a)
	journaltest.Expect(t, a, journaltest.Content{HasSnapshot: true, SnapSeq: 2, Snapshot: "12"})
	must(t, errors.Join(a.Close(), b.Close()))
}

func again(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	leadsAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "1")
	p.Expire()
	lost := leadsAt(t, b, "http://b")
	journaltest.AppendAll(t, b, "2", "3")
	p.Expire()
	leadsAt(t, a, "http://a")
	if got := journaltest.AppendAll(t, a, "4"); got != 4 {
		t.Fatalf("the first record of the second lead is %d, want 4", got)
	}
	refused(t, b)
	ended(t, lost)
	journaltest.Expect(t, a, journaltest.Content{Seqs: []uint64{1, 2, 3, 4}, Records: []string{"1", "2", "3", "4"}})
	must(t, errors.Join(a.Close(), b.Close()))
}

// told is what a follower heard.
type told struct {
	mu   sync.Mutex
	news chan struct{}
	all  []string
}

func (h *told) add(what string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = append(h.all, what)
	select {
	case h.news <- struct{}{}:
	default:
	}
}

func (h *told) wait(t *testing.T, want ...string) {
	t.Helper()
	deadline := time.After(soon)
	for {
		h.mu.Lock()
		got := slices.Clone(h.all)
		h.mu.Unlock()
		if slices.Equal(got, want) {
			return
		}
		select {
		case <-h.news:
		case <-deadline:
			t.Fatalf("a follower heard %q, want %q", got, want)
		}
	}
}

// following lets j follow until the test ends, or stop is called.
func following(t *testing.T, j *redis.Journal, after uint64) (h *told, stop func()) {
	h = &told{news: make(chan struct{}, 1)}
	bound, cancel := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() {
		done <- j.Follow(bound, after, func(seq uint64, b []byte) error {
			h.add(fmt.Sprintf("reset %d %s", seq, b))
			return nil
		}, func(seq uint64, b []byte) error {
			h.add(fmt.Sprintf("%d %s", seq, b))
			return nil
		})
	}()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("Follow ended with %v, want it cancelled", err)
		}
	})
	t.Cleanup(stop)
	return h, stop
}

func follow(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	leadsAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "one", "two")
	recordsOf(t, b)
	h, stop := following(t, b, 2)
	journaltest.AppendAll(t, a, "three")
	h.wait(t, "3 three")
	journaltest.AppendAll(t, a, "four", "five")
	h.wait(t, "3 three", "4 four", "5 five")
	must(t, a.Snapshot(ctx, 5, []byte("all"))) // nothing new to one who keeps up
	journaltest.AppendAll(t, a, "six")
	h.wait(t, "3 three", "4 four", "5 five", "6 six")
	stop()
	must(t, errors.Join(a.Close(), b.Close()))
}

func farBehind(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	leadsAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "one", "two", "three")
	recordsOf(t, b)
	journaltest.AppendAll(t, a, "four", "five")
	must(t, a.Snapshot(ctx, 4, []byte("1-4")))
	h, stop := following(t, b, 3)
	h.wait(t, "reset 4 1-4", "5 five")
	journaltest.AppendAll(t, a, "six")
	h.wait(t, "reset 4 1-4", "5 five", "6 six")
	stop()
	must(t, errors.Join(a.Close(), b.Close()))
}

// behindAll has nothing after the snapshot, so that no record shows that some are missing.
func behindAll(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	leadsAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "one", "two")
	recordsOf(t, b)
	journaltest.AppendAll(t, a, "three")
	must(t, a.Snapshot(ctx, 3, []byte("1-3")))
	h, stop := following(t, b, 2)
	h.wait(t, "reset 3 1-3")
	stop()
	must(t, errors.Join(a.Close(), b.Close()))
}

func fromNothing(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	recordsOf(t, b)
	h, stop := following(t, b, 0)
	leadsAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "one")
	h.wait(t, "1 one")
	stop()
	must(t, errors.Join(a.Close(), b.Close()))
}

func closing(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	lost := leadsAt(t, a, "http://a")
	must(t, a.Close())
	ended(t, lost)
	leadsAt(t, b, "http://b")
	if _, err := a.Lead(ctx, "http://a"); code(err) != journal.ErrClosed {
		t.Fatalf("got %v, want %s", err, journal.ErrClosed)
	}
	must(t, b.Close())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
