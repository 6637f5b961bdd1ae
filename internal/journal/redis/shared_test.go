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

// store is a new, empty journal in Redis.
type store struct {
	Open   func() *redis.Journal // opens it as another server, with a lease that outlasts the test
	Expire func()                // expires the lease without notifying the leader
}

// TestShared checks the contract of journal.Shared: one leader, fencing, and followers.
func TestShared(t *testing.T) {
	s := redistest.Start(t, "appendfsync", "everysec")
	newStore := func(t *testing.T) store {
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
		{"one leader at a time", testSingleLeader},
		{"a follower cannot write", testFollowerCannotWrite},
		{"a deposed leader never writes again", testFencing},
		{"re-election", testReelection},
		{"a follower receives new records", testFollow},
		{"a follower reloads after a compaction", testFollowAfterCompaction},
		{"a follower reloads after a full compaction", testFollowAfterFullCompaction},
		{"a follower of an empty journal", testFollowEmpty},
		{"Close resigns", testCloseResigns},
	} {
		t.Run(x.name, func(t *testing.T) { x.test(t, newStore(t)) })
	}
}

const timeout = 20 * time.Second

func becomeLeaderAt(t *testing.T, j *redis.Journal, url string) <-chan struct{} {
	t.Helper()
	callCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lost, err := j.Campaign(callCtx, url)
	must(t, err)
	return lost
}

func expectDeposed(t *testing.T, j *redis.Journal) {
	t.Helper()
	if _, err := j.Append(ctx, [][]byte{[]byte("late")}); journal.CodeOf(err) != journal.ErrDeposed {
		t.Fatalf("an append got %v, want %s", err, journal.ErrDeposed)
	}
	if err := j.Snapshot(ctx, 1, []byte("late")); journal.CodeOf(err) != journal.ErrDeposed {
		t.Fatalf("a snapshot got %v, want %s", err, journal.ErrDeposed)
	}
}

func expectClosed(t *testing.T, lost <-chan struct{}) {
	t.Helper()
	select {
	case <-lost:
	case <-time.After(timeout):
		t.Fatal("the channel was not closed when leadership was lost")
	}
}

func expectStatus(t *testing.T, j *redis.Journal, want journal.Status) {
	t.Helper()
	got, err := j.Status(ctx)
	must(t, err)
	if got != want {
		t.Fatalf("status %+v, want %+v", got, want)
	}
}

func testSingleLeader(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	expectStatus(t, a, journal.Status{})
	becomeLeaderAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "1")
	expectStatus(t, a, journal.Status{Leader: "http://a", Self: true, Last: 1})
	expectStatus(t, b, journal.Status{Leader: "http://a", Last: 1})
	short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	if _, err := b.Campaign(short, "http://b"); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("a second server became leader (%v)", err)
	}
	awaitStandby(t, a, b)
	must(t, a.Resign(ctx))
	expectDeposed(t, a)
	becomeLeaderAt(t, b, "http://b")
	if got := journaltest.AppendAll(t, b, "2"); got != 2 {
		t.Fatalf("the next leader's first record is %d, want 2", got)
	}
	expectStatus(t, a, journal.Status{Leader: "http://b", Last: 2})
	must(t, errors.Join(a.Close(), b.Close()))
}

func testFollowerCannotWrite(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	expectDeposed(t, a)
	becomeLeaderAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "1")
	expectDeposed(t, b)
	journaltest.Expect(t, b, journaltest.Content{Seqs: []uint64{1}, Records: []string{"1"}})
	must(t, errors.Join(a.Close(), b.Close()))
}

func testFencing(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	lost := becomeLeaderAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "1")
	p.Expire()
	becomeLeaderAt(t, b, "http://b")
	expectDeposed(t, a) // a still believes that it is the leader.
	journaltest.AppendAll(t, b, "2")
	expectDeposed(t, a)
	expectClosed(t, lost)
	journaltest.Expect(t, b, journaltest.Content{Seqs: []uint64{1, 2}, Records: []string{"1", "2"}})
	must(t, b.Snapshot(ctx, 2, []byte("12")))
	expectDeposed(t, a)
	journaltest.Expect(t, a, journaltest.Content{HasSnapshot: true, SnapSeq: 2, Snapshot: "12"})
	must(t, errors.Join(a.Close(), b.Close()))
}

func testReelection(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	becomeLeaderAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "1")
	p.Expire()
	lost := becomeLeaderAt(t, b, "http://b")
	journaltest.AppendAll(t, b, "2", "3")
	p.Expire()
	becomeLeaderAt(t, a, "http://a")
	if got := journaltest.AppendAll(t, a, "4"); got != 4 {
		t.Fatalf("the first record of the second term is %d, want 4", got)
	}
	expectDeposed(t, b)
	expectClosed(t, lost)
	journaltest.Expect(t, a, journaltest.Content{Seqs: []uint64{1, 2, 3, 4}, Records: []string{"1", "2", "3", "4"}})
	must(t, errors.Join(a.Close(), b.Close()))
}

// recorder collects the callbacks of Follow.
type recorder struct {
	mu   sync.Mutex
	news chan struct{}
	all  []string
}

func (h *recorder) add(what string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = append(h.all, what)
	select {
	case h.news <- struct{}{}:
	default:
	}
}

func (h *recorder) wait(t *testing.T, want ...string) {
	t.Helper()
	deadline := time.After(timeout)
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

// startFollower runs Follow until the test ends or stop is called.
func startFollower(t *testing.T, j *redis.Journal, after uint64) (h *recorder, stop func()) {
	h = &recorder{news: make(chan struct{}, 1)}
	callCtx, cancel := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() {
		done <- j.Follow(callCtx, after, func(seq uint64, b []byte) error {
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

func testFollow(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	becomeLeaderAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "one", "two")
	recordsOf(t, b)
	h, stop := startFollower(t, b, 2)
	journaltest.AppendAll(t, a, "three")
	h.wait(t, "3 three")
	journaltest.AppendAll(t, a, "four", "five")
	h.wait(t, "3 three", "4 four", "5 five")
	must(t, a.Snapshot(ctx, 5, []byte("all"))) // An up-to-date follower does not reload.
	journaltest.AppendAll(t, a, "six")
	h.wait(t, "3 three", "4 four", "5 five", "6 six")
	stop()
	must(t, errors.Join(a.Close(), b.Close()))
}

func testFollowAfterCompaction(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	becomeLeaderAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "one", "two", "three")
	recordsOf(t, b)
	journaltest.AppendAll(t, a, "four", "five")
	must(t, a.Snapshot(ctx, 4, []byte("1-4")))
	h, stop := startFollower(t, b, 3)
	h.wait(t, "reset 4 1-4", "5 five")
	journaltest.AppendAll(t, a, "six")
	h.wait(t, "reset 4 1-4", "5 five", "6 six")
	stop()
	must(t, errors.Join(a.Close(), b.Close()))
}

// No record follows the snapshot, so the follower must detect the compaction from the metadata.
func testFollowAfterFullCompaction(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	becomeLeaderAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "one", "two")
	recordsOf(t, b)
	journaltest.AppendAll(t, a, "three")
	must(t, a.Snapshot(ctx, 3, []byte("1-3")))
	h, stop := startFollower(t, b, 2)
	h.wait(t, "reset 3 1-3")
	stop()
	must(t, errors.Join(a.Close(), b.Close()))
}

func testFollowEmpty(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	recordsOf(t, b)
	h, stop := startFollower(t, b, 0)
	becomeLeaderAt(t, a, "http://a")
	journaltest.AppendAll(t, a, "one")
	h.wait(t, "1 one")
	stop()
	must(t, errors.Join(a.Close(), b.Close()))
}

func testCloseResigns(t *testing.T, p store) {
	a, b := p.Open(), p.Open()
	lost := becomeLeaderAt(t, a, "http://a")
	must(t, a.Close())
	expectClosed(t, lost)
	becomeLeaderAt(t, b, "http://b")
	if _, err := a.Campaign(ctx, "http://a"); journal.CodeOf(err) != journal.ErrClosed {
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

// Callers detect these interfaces by type assertion, so a mismatch would silently disable failover.
var (
	_ journal.Shared       = (*redis.Journal)(nil)
	_ journal.Files        = (*redis.Journal)(nil)
	_ journal.ImportMarker = (*redis.Journal)(nil)
	_ journal.Restorer     = (*redis.Journal)(nil)
)

// awaitStandby lets a server campaign until the leader has seen that.
func awaitStandby(t *testing.T, leader, standby *redis.Journal) {
	t.Helper()
	for range 100 {
		brief, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		_, _ = standby.Campaign(brief, "http://b")
		cancel()
		if s, err := leader.Status(t.Context()); err == nil && s.HasStandby {
			return
		}
	}
	t.Error("the leader does not see that another server campaigns")
}
