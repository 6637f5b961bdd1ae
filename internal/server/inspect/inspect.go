// Package inspect verifies, compacts and lists a journal outside the server. Each operation reads the whole
// journal.
package inspect

import (
	"context"
	"fmt"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Holds summarizes the contents of a journal.
type Holds struct {
	Snapshot uint64 // sequence number of the snapshot, or 0
	Records  int    // after the snapshot
	Last     uint64
	Tasks    int // in the replayed state
}

// State replays a journal and checks the invariants. It calls progress for each record.
func State(ctx context.Context, cfg engine.Config, j journal.Journal, progress func(int)) (holds Holds, err error) {
	_, err = verify(ctx, cfg, counting{j, &holds, progress}, "the journal is readable, but")
	return holds, err
}

// Compact verifies a journal and replaces its records with one snapshot. It returns the summary from before the
// compaction.
func Compact(ctx context.Context, cfg engine.Config, j journal.Journal, progress func(int)) (holds Holds, err error) {
	w, err := verify(ctx, cfg, counting{j, &holds, progress}, "the journal was not changed, because")
	if err != nil {
		return holds, err
	}
	return holds, w.Snapshot(ctx)
}

// verify replays a journal and checks the invariants. The message for a violation begins with outcome.
func verify(ctx context.Context, cfg engine.Config, j counting, outcome string) (*loop.Writer, error) {
	w, err := loop.Recover(ctx, cfg, j, 0)
	if err != nil {
		return nil, err
	}
	if err := w.Check(); err != nil {
		return nil, fmt.Errorf("%s its state violates an invariant: %w", outcome, err)
	}
	j.holds.Tasks = len(w.Engine.Tasks())
	return w, nil
}

// counting wraps a journal and counts the records that are loaded.
type counting struct {
	journal.Journal
	holds    *Holds
	progress func(int)
}

// Load implements journal.Journal.
func (c counting) Load(ctx context.Context, snapshot, record func(uint64, []byte) error) error {
	return c.Journal.Load(ctx, func(seq uint64, b []byte) error {
		c.holds.Snapshot, c.holds.Last = seq, seq
		return snapshot(seq, b)
	}, func(seq uint64, b []byte) error {
		c.holds.Records++
		c.holds.Last = seq
		c.progress(1)
		return record(seq, b)
	})
}
