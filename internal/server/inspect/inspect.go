// Package inspect reads a journal beside the server: whether what it holds makes a sound state, and its facts as a person
// may see them.
//
// It costs a walk over the whole journal.
package inspect

import (
	"context"
	"fmt"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Holds is what a journal holds.
type Holds struct {
	Snapshot uint64 // the record that the snapshot stands for; 0 = none
	Records  int    // after the snapshot
	Last     uint64
	Tasks    int // in the state that follows
}

// State makes the state that a journal holds, and checks it. It tells progress of each record.
func State(ctx context.Context, cfg engine.Config, j journal.Journal, progress func(int)) (holds Holds, err error) {
	_, err = verify(ctx, cfg, counting{j, &holds, progress}, "the journal is readable, but")
	return holds, err
}

// Compact checks a journal as State does, then replaces its records with one snapshot. It returns
// what the journal held before.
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

// counting passes a journal on and counts what it tells.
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
