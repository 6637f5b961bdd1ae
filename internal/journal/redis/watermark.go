package redis

import (
	"cmp"
	"context"
	"fmt"

	"github.com/gpupool/gpupool/internal/journal"
)

// watermark holds the last writes that are known to be acknowledged. A Redis that lacks either has been rolled back,
// by a failover or a restore, and no server that knows of them loads, follows or leads it.
type watermark struct {
	records position
	files   position // see fileBatch
}

// merge returns the later position of each kind.
func (w watermark) merge(other watermark) watermark {
	if other.records.seq > w.records.seq {
		w.records = other.records
	}
	if other.files.seq > w.files.seq {
		w.files = other.files
	}
	return w
}

// advanceWatermark merges w into the watermark in memory, and returns the result.
func (j *Journal) advanceWatermark(w watermark) watermark {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.watermark = j.watermark.merge(w)
	return j.watermark
}

func (j *Journal) currentWatermark() watermark { return j.advanceWatermark(watermark{}) }

// loadWatermark returns the watermark, including what other servers of this data directory have acknowledged.
func (j *Journal) loadWatermark() (watermark, error) {
	saved, err := j.saved.read()
	if err != nil {
		return saved, journal.Wrapf(err, journal.ErrFailed, "cannot read the journal's last acknowledged position from %s (%s): "+
			"remove the file if you are sure that Redis was not restored to older data", j.opts.WatermarkFile, err)
	}
	return j.advanceWatermark(saved), nil
}

// acknowledge saves the watermark of a write that has moved the journal from one position to another. The write's
// caller must not learn of its success before that. The kind of position that the write did not move is zero in both.
//
// During a failover there can be two primaries, each with a leader. If those share a watermark file, the one that
// writes second finds the other's position there, and fails.
func (j *Journal) acknowledge(from, to watermark) error {
	continues := func(saved, from, to position) bool { return to.seq == 0 || saved.seq < from.seq || saved == from }
	ok := j.saved.advanceIf(to, func(saved watermark) bool {
		return continues(saved.records, from.records, to.records) && continues(saved.files, from.files, to.files)
	})
	if !ok {
		return j.deposed("another server of this data directory has acknowledged later writes", nil)
	}
	j.advanceWatermark(to)
	return nil
}

// checkWatermark returns ErrBehind unless the journal contains the writes of w. Read m after w, or a write in between
// would seem lost.
func (j *Journal) checkWatermark(ctx context.Context, w watermark, m metadata) error {
	if m.lastSeq < w.records.seq {
		return j.behind("record %d, and it ends at record %d", w.records.seq, m.lastSeq)
	}
	if differs, err := j.recordDiffers(ctx, w.records, m); err != nil || differs {
		return cmp.Or(err, j.behind("record %d, and its record %[1]d differs", w.records.seq))
	}
	if found, err := j.hasFileBatch(ctx, w.files, m); !found {
		return cmp.Or(err, j.behindOnFiles(w.files))
	}
	return nil
}

// recordDiffers reports whether the log has another chain hash at p, which is not beyond its end.
func (j *Journal) recordDiffers(ctx context.Context, p position, m metadata) (bool, error) {
	switch {
	case p.seq == 0 || p.seq < m.snapshotSeq: // The hash of a compacted record is gone.
		return false, nil
	case p.seq == m.lastSeq:
		return p.chain != m.chain, nil
	case p.seq == m.snapshotSeq:
		return p.chain != m.snapChain, nil
	}
	page, err := j.readPage(ctx, position{seq: p.seq - 1}, streamID(p.seq), 1)
	if err != nil {
		return false, err
	}
	if len(page) == 0 {
		return false, j.corrupt("record %d is missing", p.seq)
	}
	return page[0].chain != p.chain, nil
}

// behind returns ErrBehind. The format completes "this server knows of".
func (j *Journal) behind(format string, args ...any) error {
	return journal.ErrBehind.Errorf(
		"journal %s has lost what was acknowledged: this server knows of %s. Continuing could lose tasks, run some twice or "+
			"accept revoked keys, so this server refuses the journal. Restore newer Redis data, or import the newest export; to continue "+
			"without the lost writes, remove %s on every server, and follow \"Recover from a stale journal\" in docs/operations.md",
		j.name, fmt.Sprintf(format, args...), cmp.Or(j.opts.WatermarkFile, "the cached state, by a restart,"))
}

func (j *Journal) behindOnFiles(known position) error {
	return j.behind("change %d to secrets, environments or sessions, and it lacks that change", known.seq)
}
