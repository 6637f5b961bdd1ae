package storm

import (
	"context"
	"errors"
	"fmt"

	"github.com/gpupool/gpupool/internal/journal/memory"
)

// fate is what becomes of the next append.
type fate uint8

const (
	kept      fate = iota
	refused        // nothing is stored, and the caller is told so
	unheard        // all is stored, and the caller is told that it failed
	torn           // a part of it reaches the disk: by the journal's contract none of it counts
	noSnap         // the append is stored, the next snapshot fails
	fateCount = iota
)

var fateNames = [fateCount]Fault{"", "append_refused", "append_reply_lost", "append_torn", "snapshot_failed"}

var errDisk = errors.New("the disk failed")

// disk is a journal that can fail in every way that its contract allows. It remembers what
// was stored, for the ledger.
type disk struct {
	*memory.Journal
	next  fate
	tried [][]byte // what the last append was asked to store
	fresh [][]byte // what was stored since the ledger last looked
}

// Append implements journal.Journal.
func (d *disk) Append(ctx context.Context, records [][]byte) (uint64, error) {
	d.tried = records
	was := d.next
	if was != noSnap {
		d.next = kept
	}
	if was == refused || was == torn { // a journal discards a torn append when it loads
		return 0, errDisk
	}
	d.fresh = append(d.fresh, records...)
	seq, err := d.Journal.Append(ctx, records)
	if err == nil && was == unheard {
		return 0, errDisk
	}
	return seq, err
}

// Snapshot implements journal.Journal.
func (d *disk) Snapshot(ctx context.Context, seq uint64, state []byte) error {
	if d.next == noSnap {
		d.next = kept
		return errDisk
	}
	return d.Journal.Snapshot(ctx, seq, state)
}

// Load implements journal.Journal. A fault that was pending is forgotten.
func (d *disk) Load(ctx context.Context, snapshot, record func(uint64, []byte) error) error {
	d.next = kept
	if err := d.Journal.Load(ctx, snapshot, record); err != nil {
		return fmt.Errorf("load: %w", err)
	}
	return nil
}
