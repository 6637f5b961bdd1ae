package redis_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/journaltest"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
)

var ctx = context.Background()

// names gives each journal on a server a unique name.
var names atomic.Int64

func open(t testing.TB, o redis.Options) *redis.Journal {
	t.Helper()
	j, err := redis.Open(ctx, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = j.Close() })
	return j
}

// lead opens a journal and becomes its leader.
func lead(t testing.TB, o redis.Options) *redis.Journal {
	t.Helper()
	j := open(t, o)
	becomeLeader(t, j)
	return j
}

func becomeLeader(t testing.TB, j *redis.Journal) <-chan struct{} {
	t.Helper()
	callCtx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	lost, err := j.Campaign(callCtx, "http://leader")
	if err != nil {
		t.Fatal(err)
	}
	return lost
}

func conformance(t *testing.T, url string, more func(*redis.Options)) {
	newStore := func(t *testing.T) func() journal.Journal {
		name := fmt.Sprintf("%s?name=j%d", url, names.Add(1))
		return func() journal.Journal {
			o := redis.Options{URL: name, Lease: time.Minute}
			if more != nil {
				more(&o)
			}
			return lead(t, o)
		}
	}
	journaltest.Run(t, newStore)
	journaltest.RunRestore(t, newStore)
}

func TestJournal(t *testing.T) {
	s := redistest.Start(t, "appendfsync", "everysec") // Durability is not under test.
	conformance(t, s.URL(), nil)
}

// A compaction during Load gives a retryable error, not ErrCorrupt.
func TestCompactionDuringLoad(t *testing.T) {
	s := redistest.Start(t, "appendfsync", "everysec")
	o := redis.Options{URL: s.URL(), Lease: time.Minute}
	j, reader := lead(t, o), open(t, o)
	last, err := j.Append(ctx, slices.Repeat([][]byte{{1}}, 2000))
	if err != nil {
		t.Fatal(err)
	}
	nothing := func(uint64, []byte) error { return nil }
	err = reader.Load(ctx, nothing, func(seq uint64, _ []byte) error {
		if seq == 1 {
			return j.Snapshot(ctx, last, []byte("state"))
		}
		return nil
	})
	if journal.CodeOf(err) != journal.ErrFailed {
		t.Errorf("got %v, want a retryable error", err)
	}
	if err := reader.Load(ctx, nothing, nothing); err != nil {
		t.Error(err)
	}
}
