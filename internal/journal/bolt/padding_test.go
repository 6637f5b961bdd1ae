package bolt

import (
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

// An Append must not rewrite the snapshot, even in a file that an older release created without the padding key.
func TestAppendDoesNotRewriteSnapshot(t *testing.T) {
	for _, old := range []bool{false, true} {
		j, err := Open(filepath.Join(t.TempDir(), "journal.db"), Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = j.Close() })
		if old {
			if err := j.db.Update(func(tx *bbolt.Tx) error { return tx.Bucket(bucketMeta).Delete(keyPadding) }); err != nil {
				t.Fatal(err)
			}
		}
		add := func() int64 {
			before := j.db.Stats().TxStats
			if _, err := j.Append(t.Context(), [][]byte{[]byte("a record")}); err != nil {
				t.Fatal(err)
			}
			after := j.db.Stats().TxStats
			return after.GetPageAlloc() - before.GetPageAlloc()
		}
		small := add()
		if err := j.Snapshot(t.Context(), 1, make([]byte, 8<<20)); err != nil {
			t.Fatal(err)
		}
		if big := add(); big > small+64<<10 {
			t.Errorf("an append wrote %d bytes, and %d with a snapshot of 8 MiB (old format: %v)", small, big, old)
		}
	}
}
