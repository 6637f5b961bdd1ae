// Package memory is a journal that is lost when the process exits. It is for tests, simulations and servers that
// need no persistence.
package memory

import (
	"bytes"
	"context"
	"sync"

	"github.com/gpupool/gpupool/internal/journal"
)

// Journal keeps records in memory. Like a file, it can be reopened after Close.
type Journal struct {
	mu       sync.Mutex
	records  [][]byte // those after the snapshot
	last     uint64   // sequence number of the last record
	snapSeq  uint64   // sequence number of the last record that the snapshot covers
	snapshot []byte   // nil if there is none; an empty snapshot is not nil
	closed   bool
	fail     func(op string) error
}

// New returns an empty journal.
func New() *Journal { return &Journal{} }

// Open reopens a closed journal with its content intact.
func (j *Journal) Open() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.closed = false
}

// FailWith injects faults: f is called before each operation ("append", "snapshot" or "load"), which fails if f
// returns an error. f must not call the journal. A nil f disables injection.
func (j *Journal) FailWith(f func(op string) error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.fail = f
}

// checkUsable returns an error if op must not proceed. The caller holds the lock.
func (j *Journal) checkUsable(ctx context.Context, op string) error {
	if j.closed {
		return &journal.Error{Code: journal.ErrClosed, Msg: "the journal was closed: open it again"}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if j.fail != nil {
		return j.fail(op)
	}
	return nil
}

// Append implements journal.Journal.
func (j *Journal) Append(ctx context.Context, records [][]byte) (uint64, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.checkUsable(ctx, "append"); err != nil {
		return 0, err
	}
	for _, r := range records {
		j.records = append(j.records, bytes.Clone(r))
	}
	j.last += uint64(len(records))
	return j.last, nil
}

// Snapshot implements journal.Journal.
func (j *Journal) Snapshot(ctx context.Context, seq uint64, state []byte) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.checkUsable(ctx, "snapshot"); err != nil {
		return err
	}
	if seq > j.last || seq < j.snapSeq {
		return journal.ErrSequence.Errorf("a snapshot at record %d does not fit a journal with records %d to %d",
			seq, j.snapSeq, j.last)
	}
	j.records = append([][]byte(nil), j.records[seq-j.snapSeq:]...)
	j.snapSeq = seq
	j.snapshot = append([]byte{}, state...)
	return nil
}

// Restore implements journal.Restorer.
func (j *Journal) Restore(ctx context.Context, seq uint64, state []byte) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.checkUsable(ctx, "snapshot"); err != nil {
		return err
	}
	if j.last > 0 || j.snapshot != nil {
		return journal.ErrSequence.Errorf("an import needs an empty journal, but this one has records up to %d", j.last)
	}
	j.snapSeq = seq
	j.last = seq
	j.snapshot = append([]byte{}, state...)
	return nil
}

// Load implements journal.Journal.
func (j *Journal) Load(ctx context.Context, snapshot, record func(uint64, []byte) error) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.checkUsable(ctx, "load"); err != nil {
		return err
	}
	if j.snapshot != nil {
		if err := snapshot(j.snapSeq, bytes.Clone(j.snapshot)); err != nil {
			return err
		}
	}
	for i, r := range j.records {
		if err := record(j.snapSeq+uint64(i)+1, bytes.Clone(r)); err != nil {
			return err
		}
	}
	return nil
}

// Close implements journal.Journal.
func (j *Journal) Close() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.closed = true
	return nil
}
