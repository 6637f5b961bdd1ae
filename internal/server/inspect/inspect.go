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

// Summary summarizes the contents of a journal.
type Summary struct {
	Snapshot uint64 // sequence number of the snapshot, or 0
	Records  int    // after the snapshot
	LastSeq  uint64
	Tasks    int // in the replayed state
}

// Verify replays a journal and checks the invariants. It calls progress(1) for each record.
func Verify(ctx context.Context, cfg engine.Config, j journal.Journal, progress func(int)) (summary Summary, err error) {
	_, err = verify(ctx, cfg, countingJournal{j, &summary, progress}, "the journal is readable, but")
	return summary, err
}

// Compact verifies a journal and replaces its records with one snapshot. It returns the summary from before the
// compaction.
func Compact(ctx context.Context, cfg engine.Config, j journal.Journal, progress func(int)) (summary Summary, err error) {
	w, err := verify(ctx, cfg, countingJournal{j, &summary, progress}, "the journal was not changed, because")
	if err != nil {
		return summary, err
	}
	return summary, w.Snapshot(ctx)
}

// verify replays a journal and checks the invariants. The message for a violation begins with errPrefix.
func verify(ctx context.Context, cfg engine.Config, j countingJournal, errPrefix string) (*loop.Writer, error) {
	w, err := loop.Recover(ctx, cfg, j, 0 /* snapshotEvery */)
	if err != nil {
		return nil, err
	}
	if err := w.Check(); err != nil {
		return nil, fmt.Errorf("%s its state violates an invariant: %w", errPrefix, err)
	}
	j.summary.Tasks = len(w.Engine.Tasks())
	return w, nil
}

// countingJournal wraps a journal and counts the records that are loaded.
type countingJournal struct {
	journal.Journal
	summary  *Summary
	progress func(int)
}

// Load implements journal.Journal.
func (c countingJournal) Load(ctx context.Context, snapshot, record func(uint64, []byte) error) error {
	return c.Journal.Load(ctx, func(seq uint64, b []byte) error {
		c.summary.Snapshot, c.summary.LastSeq = seq, seq
		return snapshot(seq, b)
	}, func(seq uint64, b []byte) error {
		c.summary.Records++
		c.summary.LastSeq = seq
		c.progress(1)
		return record(seq, b)
	})
}
