package loop

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal"
)

// slowSnapshots is a journal that takes a minute to take a snapshot.
type slowSnapshots struct{ journal.Journal }

func (s slowSnapshots) Snapshot(ctx context.Context, seq uint64, state []byte) error {
	time.Sleep(time.Minute)
	return s.Journal.Snapshot(ctx, seq, state)
}

// Commits proceed during a snapshot, and are not lost.
func TestBackgroundSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, "8xH100-80GB")
		w.cfg.SnapshotEvery, w.cfg.Journal = 40, slowSnapshots{w.journal}
		l := w.start()
		l.setUp()
		began := time.Now()
		for range 20 {
			l.submit(spec("1/7", "1s"))
			after(time.Second)
		}
		if took := time.Since(began); took > 30*time.Second {
			t.Errorf("20 submissions, a second apart, took %s", took)
		}
		if snapshots, _ := countStored(t, w.journal); snapshots != 0 {
			t.Error("the snapshot took no time")
		}
		after(2 * time.Minute)
		if snapshots, _ := countStored(t, w.journal); snapshots != 1 {
			t.Errorf("the journal holds %d snapshots, want one", snapshots)
		}
		l.checkConsistent()
		if s := l.state(20); s != work.Succeeded {
			t.Errorf("the last task is %s", s)
		}
		_ = l.end()
	})
}
