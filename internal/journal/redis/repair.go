package redis

import (
	"context"
	"slices"

	"github.com/redis/go-redis/v9"
)

// A failover can promote a replica that lacks the newest writes, even confirmed ones: the old primary and its other
// replicas go on accepting writes for a moment. This file writes them again from this server's memory.
//
// The leader does that without ending its term, as soon as a write or a renewal of its lease shows the loss. An
// election in between could go to a server that has never seen those writes.

// repair restores the lost writes of both kinds. If it cannot, it ends the term.
func (j *Journal) repair(ctx context.Context, t *term) error {
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	j.files.writeMu.Lock()
	defer j.files.writeMu.Unlock()
	err := j.repairFiles(ctx, t)
	if err == nil {
		err = j.repairRecords(ctx, t)
	}
	if err != nil {
		j.opts.Log.Warn("cannot restore the writes that Redis has lost: this server is no longer the leader", "err", err)
		j.endTerm(t)
	}
	return err
}

// repairIfBehind calls repair if this server is the leader, and Redis ends before its watermark.
func (j *Journal) repairIfBehind(ctx context.Context) error {
	j.mu.Lock()
	t, w := j.term, j.watermark
	j.mu.Unlock()
	if t == nil {
		return nil
	}
	m, err := j.readMetadata(ctx)
	if err != nil || m.lastSeq >= w.records.seq && m.files.seq >= w.files.seq {
		return j.translate("read", err)
	}
	return j.repair(context.WithoutCancel(ctx), t) // A client that disconnects must not end the term.
}

// readMetadataAsLeader retries like a write, because it is called in the middle of failovers.
func (j *Journal) readMetadataAsLeader(ctx context.Context, t *term) (m metadata, err error) {
	_, err = j.evalWithRetry(ctx, t, func(ctx context.Context, _ *redis.Script, _ []string, _ ...any) (_ []string, err error) {
		m, err = j.readMetadata(ctx)
		return []string{"ok"}, err
	}, nil, nil)
	return m, err
}

// repairRecords makes the stored log end at the term's tail again. The caller holds writeMu.
func (j *Journal) repairRecords(ctx context.Context, t *term) error {
	m, err := j.readMetadataAsLeader(ctx, t)
	if err != nil {
		return err
	}
	end, err := j.rewriteRecords(ctx, t, position{m.lastSeq, m.chain})
	if err == nil && end != t.tail {
		return j.behind("record %d, and it ends at record %d", t.tail.seq, end.seq)
	}
	return err
}

// rewriteRecords appends the cached records that follow the end of the stored log, and returns its new end.
func (j *Journal) rewriteRecords(ctx context.Context, t *term, end position) (position, error) {
	j.mu.Lock()
	cached, _ := j.cache.after(end)
	missing := slices.Clone(cached) // The cache clears the entries that it evicts.
	j.mu.Unlock()
	for page := range slices.Chunk(missing, pageRecords) {
		var err error
		if end, err = j.storeRecords(ctx, t, end, page); err != nil {
			return end, err
		}
	}
	if len(missing) > 0 {
		j.opts.Log.Warn("restored records that Redis had lost from this server's cache", "records", len(missing), "last", end.seq)
	}
	return end, nil
}

// repairFiles is like repairRecords. The caller holds files.writeMu.
func (j *Journal) repairFiles(ctx context.Context, t *term) error {
	m, err := j.readMetadataAsLeader(ctx, t)
	if err != nil {
		return err
	}
	end, err := j.rewriteFiles(ctx, t, m.files)
	if err == nil && end != t.filesTail {
		return j.behindOnFiles(t.filesTail)
	}
	return err
}

// rewriteFiles is like rewriteRecords. The caller holds files.writeMu.
func (j *Journal) rewriteFiles(ctx context.Context, t *term, end position) (position, error) {
	restored := 0
	for _, b := range j.files.cache {
		if b.previous != end {
			continue
		}
		if err := j.storeFileBatch(ctx, t, b); err != nil {
			return end, err
		}
		end = b.position
		restored += len(b.changes)
	}
	if restored > 0 {
		j.opts.Log.Warn("restored changes to files that Redis had lost from this server's cache", "changes", restored)
	}
	return end, nil
}
