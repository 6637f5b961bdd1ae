// Package bolt is the default journal: a single local bbolt file, which one process has open at a time.
//
// An Append is one transaction, and its cost is logarithmic in the number of records since the last snapshot. Open
// validates every page before bbolt uses it. Records and snapshots have checksums; corruption is reported with its
// location and is never repaired automatically.
package bolt

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"runtime/debug"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/gpupool/gpupool/internal/journal"
)

// formatVersion changes when an older gpupool could not read the file any more.
const formatVersion = 1

var (
	bucketMeta    = []byte("meta")
	bucketRecords = []byte("records")
	keyPadding    = []byte("journal") // padding; see putPaddingKey
	keyVersion    = []byte("version")
	keyLast       = []byte("last")         // sequence number of the last record
	keySnapSeq    = []byte("snapshot_seq") // 0 if there is no snapshot, or if it precedes the first record
	keySnapshot   = []byte("snapshot")     // checksum and state
)

// Journal is an open journal file.
type Journal struct {
	path     string
	db       *bbolt.DB
	prealloc preallocator

	mu         sync.Mutex
	closed     bool
	broken     error // set once a call's outcome is unknown; all later calls return it
	panicked   bool  // bbolt panicked and may still hold its locks
	inCallback bool  // a callback of Load is running
}

// bounds returns the sequence numbers of the snapshot and of the last record.
func bounds(meta *bbolt.Bucket) (snap, last uint64) {
	return binary.BigEndian.Uint64(meta.Get(keySnapSeq)), binary.BigEndian.Uint64(meta.Get(keyLast))
}

// Append implements journal.Journal.
func (j *Journal) Append(ctx context.Context, records [][]byte) (last uint64, err error) {
	err = j.runLocked(ctx, "append to", func() error {
		if len(records) == 0 {
			return j.db.View(func(tx *bbolt.Tx) error {
				_, last = bounds(tx.Bucket(bucketMeta))
				return nil
			})
		}
		return j.update(func(meta, recs *bbolt.Bucket) error {
			_, last = bounds(meta)
			recs.FillPercent = 1 // Keys only increase, so pages can be filled completely.
			for _, r := range records {
				last++
				if err := recs.Put(encodeUint64(last), addChecksum(r)); err != nil {
					return err
				}
			}
			return meta.Put(keyLast, encodeUint64(last))
		})
	})
	if err != nil {
		return 0, err
	}
	return last, nil
}

// Snapshot implements journal.Journal.
func (j *Journal) Snapshot(ctx context.Context, seq uint64, state []byte) error {
	return j.runLocked(ctx, "store a snapshot in", func() error {
		return j.update(func(meta, recs *bbolt.Bucket) error {
			snapSeq, last := bounds(meta)
			if seq > last || seq < snapSeq {
				return journal.ErrSequence.Errorf("a snapshot at record %d does not fit journal %s with records %d to %d",
					seq, j.path, snapSeq, last)
			}
			// Delete by key, because a cursor would rescan the deleted entries each time.
			for n := snapSeq + 1; n <= seq; n++ {
				if err := recs.Delete(encodeUint64(n)); err != nil {
					return err
				}
			}
			return putSnapshot(meta, seq, state)
		})
	})
}

func putSnapshot(meta *bbolt.Bucket, seq uint64, state []byte) error {
	return errors.Join(putPaddingKey(meta), meta.Put(keySnapshot, addChecksum(state)), meta.Put(keySnapSeq, encodeUint64(seq)))
}

// putPaddingKey keeps the snapshot off the page that every Append rewrites. bbolt writes whole leaves, and never splits
// a leaf with four keys or fewer. A fifth key lets it split between "last" and "snapshot", so that an Append does not
// rewrite a snapshot of many MiB.
func putPaddingKey(meta *bbolt.Bucket) error { return meta.Put(keyPadding, []byte("gpupool")) }

// Restore implements journal.Restorer.
func (j *Journal) Restore(ctx context.Context, seq uint64, state []byte) error {
	return j.runLocked(ctx, "import into", func() error {
		return j.update(func(meta, _ *bbolt.Bucket) error {
			if _, last := bounds(meta); last > 0 || meta.Get(keySnapshot) != nil {
				return journal.ErrSequence.Errorf("an import needs an empty journal, but %s has records up to %d", j.path, last)
			}
			return errors.Join(putSnapshot(meta, seq, state), meta.Put(keyLast, encodeUint64(seq)))
		})
	})
}

// Load implements journal.Journal.
func (j *Journal) Load(ctx context.Context, snapshot, record func(uint64, []byte) error) error {
	var callbackErr error // returned without translation
	wrap := func(f func(uint64, []byte) error) func(uint64, []byte) error {
		return func(seq uint64, b []byte) error {
			j.inCallback = true
			callbackErr = f(seq, b)
			j.inCallback = false
			return callbackErr
		}
	}
	err := j.runLocked(ctx, "read", func() error {
		return j.db.View(func(tx *bbolt.Tx) error { return j.walk(tx, wrap(snapshot), wrap(record)) })
	})
	if callbackErr != nil {
		return callbackErr
	}
	return err
}

// walk verifies the snapshot and the records, and passes them to the callbacks.
func (j *Journal) walk(tx *bbolt.Tx, snapshot, record func(uint64, []byte) error) error {
	meta := tx.Bucket(bucketMeta)
	seq, last := bounds(meta)
	if b := meta.Get(keySnapshot); b != nil {
		state, ok := verifyChecksum(b)
		if !ok {
			return j.corrupt("the snapshot at record %d does not match its checksum", seq)
		}
		if err := snapshot(seq, state); err != nil {
			return err
		}
	}
	c := tx.Bucket(bucketRecords).Cursor()
	for k, v := c.First(); k != nil; k, v = c.Next() {
		seq++
		if len(k) != 8 || binary.BigEndian.Uint64(k) != seq {
			return j.corrupt("record %d is missing", seq)
		}
		rec, ok := verifyChecksum(v)
		if !ok {
			return j.corrupt("record %d does not match its checksum", seq)
		}
		if err := record(seq, rec); err != nil {
			return err
		}
	}
	if seq != last {
		return j.corrupt("it ends at record %d, and %d was written", seq, last)
	}
	return nil
}

// Close implements journal.Journal. After a bbolt panic it leaves the file open until the process exits, because
// closing could deadlock on bbolt's locks.
func (j *Journal) Close() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.closed {
		return nil
	}
	j.closed = true
	if j.panicked {
		return nil
	}
	return translate(j.path, "close", j.db.Close())
}

// runLocked runs f under the lock, unless the journal is closed or broken. A bbolt panic, or a fault in the
// memory-mapped file, is returned as an error and marks the journal as broken.
func (j *Journal) runLocked(ctx context.Context, op string, f func() error) (err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.closed {
		return journal.ErrClosed.Errorf("journal %s was closed: open it again", j.path)
	}
	if j.broken != nil {
		return j.broken
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	// Turn faults in the memory-mapped file into panics, and restore the previous setting on return.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		r := recover()
		switch {
		case r == nil:
		case j.inCallback: // The caller's code panicked, not bbolt.
			j.inCallback = false
			panic(r)
		default:
			err = panicError(j.path, op, r)
			j.broken = err
			j.panicked = true
		}
	}()
	return translate(j.path, op, f())
}

// update runs a write transaction. A failed commit marks the journal as broken, because its outcome is unknown
// until the file is reopened.
func (j *Journal) update(f func(meta, records *bbolt.Bucket) error) error {
	committing := false
	err := j.db.Update(func(tx *bbolt.Tx) error {
		j.prealloc.ensure(j.path, tx.Size())
		err := f(tx.Bucket(bucketMeta), tx.Bucket(bucketRecords))
		committing = err == nil
		return err
	})
	if err != nil && committing {
		j.broken = translate(j.path, "commit to", err)
		return j.broken
	}
	return err
}

func (j *Journal) corrupt(format string, args ...any) error {
	return corrupt(j.path, fmt.Sprintf(format, args...), nil)
}

func encodeUint64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func checksum(b []byte) uint32 { return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)) }

// addChecksum returns b prefixed with its checksum.
func addChecksum(b []byte) []byte {
	out := make([]byte, 4, 4+len(b))
	binary.BigEndian.PutUint32(out, checksum(b))
	return append(out, b...)
}

func verifyChecksum(b []byte) ([]byte, bool) {
	if len(b) < 4 || binary.BigEndian.Uint32(b) != checksum(b[4:]) {
		return nil, false
	}
	return b[4:], true
}
