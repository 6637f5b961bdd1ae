package redis_test

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/journaltest"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
)

const metaKey = "gpupool:{gpupool}:meta"

// startRedis returns a fast server, and options with a lease that outlasts the test.
func startRedis(t *testing.T) (*redistest.Server, redis.Options) {
	t.Helper()
	s := redistest.Start(t, "appendonly", "no")
	return s, redis.Options{URL: s.URL(), Lease: time.Hour}
}

func expectError(t *testing.T, err error, code journal.Code, text string) {
	t.Helper()
	if journal.CodeOf(err) != code || !strings.Contains(fmt.Sprint(err), text) {
		t.Fatalf("got %v (%s), want %s with %q", err, journal.CodeOf(err), code, text)
	}
}

func TestFiles(t *testing.T) {
	_, o := startRedis(t)
	j, follower := lead(t, o), open(t, o)
	for name, ttl := range map[string]time.Duration{"kept": 0, "tombstone": 0, "removed": 0, "expiring": time.Hour} {
		must(t, j.PutFile(ctx, name, []byte(name), ttl))
	}
	must(t, j.RemoveFile(ctx, "tombstone", true))
	must(t, j.RemoveFile(ctx, "removed", false))
	expectError(t, follower.PutFile(ctx, "kept", nil, 0), journal.ErrDeposed, "not the leader")

	if got, err := follower.ListFiles(ctx); !maps.Equal(got, map[string]bool{"kept": true, "tombstone": false}) {
		t.Errorf("listed %v, %v", got, err)
	}
	for name, want := range map[string]error{"kept": nil, "expiring": nil, "tombstone": fs.ErrNotExist, "removed": fs.ErrNotExist} {
		if b, err := follower.File(ctx, name); !errors.Is(err, want) || err == nil && string(b) != name {
			t.Errorf("%s: got %q, %v", name, b, err)
		}
	}
}

func TestClearBlocksOtherLeaders(t *testing.T) {
	_, o := startRedis(t)
	j := lead(t, o)
	journaltest.AppendAll(t, j, "one", "two")
	must(t, j.Snapshot(ctx, 1, []byte("state")))
	must(t, j.PutFile(ctx, "secret", []byte("x"), 0))
	must(t, j.Clear(ctx))
	journaltest.Expect(t, j, journaltest.Content{})
	if _, err := j.File(ctx, "secret"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a file survived: %v", err)
	}
	must(t, j.SetImportComplete(ctx, true))
	must(t, j.Resign(ctx))

	next := lead(t, o)
	must(t, next.Clear(ctx))
	must(t, next.Resign(ctx))
	_, err := j.Campaign(ctx, "http://a")
	expectError(t, err, journal.ErrCorrupt, "import was interrupted")
}

func TestAdopt(t *testing.T) {
	_, o := startRedis(t)
	o.Site = "south"
	south := open(t, o)
	_, err := south.Adopt(ctx)
	expectError(t, err, journal.ErrFailed, "is empty")

	o.Site = "north"
	north := lead(t, o)
	_, err = south.Adopt(ctx)
	expectError(t, err, journal.ErrLocked, "there is a leader")
	must(t, north.Resign(ctx))
	expectStatus(t, south, journal.Status{SiteMismatch: true})
	_, err = south.Campaign(ctx, "http://south")
	expectError(t, err, journal.ErrWrongSite, `run at "north"`)

	if previous, err := south.Adopt(ctx); previous != "north" {
		t.Fatalf("got %q, %v", previous, err)
	}
	if _, err := south.Campaign(ctx, "http://a b"); err == nil {
		t.Error("an address with a space was advertised")
	}
	becomeLeader(t, south)
}

func TestLeaderRestoresLostRecords(t *testing.T) {
	s, o := startRedis(t)
	j := lead(t, o)
	journaltest.AppendAll(t, j, "one", "two")
	s.Do("DEL", "gpupool:{gpupool}:facts")
	s.Do("HSET", metaKey, "last", "0", "chain", "")

	lost := becomeLeader(t, j)
	journaltest.Expect(t, j, journaltest.Content{Seqs: []uint64{1, 2}, Records: []string{"one", "two"}})
	becomeLeader(t, j)
	expectClosed(t, lost)
}

func TestCorruptMetadata(t *testing.T) {
	s, o := startRedis(t)
	discard := func(uint64, []byte) error { return nil }
	for field, want := range map[string]string{"last": "not a number", "snap_parts": "not a number", "chain": "match its metadata"} {
		o.URL = s.URL() + "?name=" + field
		j := lead(t, o)
		s.Do("HSET", "gpupool:{"+field+"}:meta", field, "x")
		expectError(t, j.Load(ctx, discard, discard), journal.ErrCorrupt, want)
	}
}

func TestLoadIgnoresConcurrentAppends(t *testing.T) {
	_, o := startRedis(t)
	j := lead(t, o)
	journaltest.AppendAll(t, j, "one", "two")
	must(t, j.Snapshot(ctx, 1, nil))
	var got []uint64
	must(t, open(t, o).Load(ctx, func(uint64, []byte) error {
		journaltest.AppendAll(t, j, "three")
		return nil
	}, func(seq uint64, _ []byte) error {
		got = append(got, seq)
		return nil
	}))
	if !slices.Equal(got, []uint64{2}) {
		t.Errorf("loaded records %v, want only 2", got)
	}
}

func TestFollowReturnsCallbackErrors(t *testing.T) {
	_, o := startRedis(t)
	j, follower := lead(t, o), open(t, o)
	stop := errors.New("stop")
	fail := func(uint64, []byte) error { return stop }
	if err := follower.Follow(ctx, 9, fail, nil); !errors.Is(err, stop) {
		t.Errorf("reset of an empty journal: got %v", err)
	}
	journaltest.AppendAll(t, j, "one")
	if err := follower.Follow(ctx, 0, nil, fail); !errors.Is(err, stop) {
		t.Errorf("record: got %v", err)
	}
}

func TestOpenUnavailable(t *testing.T) {
	s, o := startRedis(t)
	s.Do("CONFIG", "SET", "requirepass", "secret")
	o.AllowUnreachable = true
	_, err := redis.Open(ctx, o)
	expectError(t, err, journal.ErrFailed, "password file")

	s.Stop(syscall.SIGKILL)
	_, err = open(t, o).Status(ctx)
	expectError(t, err, journal.ErrFailed, "Is it running")
}
