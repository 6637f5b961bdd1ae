package redis

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/gpupool/gpupool/internal/journal"
)

// This file lets a standby server follow the log that the leader appends to a Redis stream.
//
// Each record is stored with a chain hash: the hash of its data and of the previous record's chain hash. A position is
// a sequence number with its chain hash, so it identifies the whole history up to that record. If the next record does
// not continue the follower's position, the log was compacted or has diverged (after a Redis failover, for example),
// and the follower reloads from the latest snapshot. It never reloads a log that lacks acknowledged writes.

// followBlock is how long XREAD blocks for the next record.
const followBlock = 500 * time.Millisecond

// readStatus reads the metadata and the leader's lease.
func (j *Journal) readStatus(ctx context.Context) (s journal.Status, m metadata, err error) {
	m, err = j.readMetadata(ctx)
	if err != nil {
		return s, m, err
	}
	node, err := j.node(ctx)
	if err != nil {
		return s, m, err
	}
	text, err := node.Get(ctx, j.keys.lease).Result()
	if err != nil && !errors.Is(err, redis.Nil) {
		return s, m, err
	}
	s.Last = m.lastSeq
	s.SiteMismatch = m.site != "" && j.opts.Site != "" && m.site != j.opts.Site
	if f := strings.SplitN(text, " ", 3); len(f) == 3 { // The lease is "SERVER_ID FENCING_TOKEN URL".
		s.Leader = f[2]
		s.Self = f[0] == j.serverID
	}
	return s, m, nil
}

// Follow implements journal.Shared.
func (j *Journal) Follow(ctx context.Context, after uint64, reset, record func(uint64, []byte) error) error {
	f := follower{j: j, reset: reset, record: record}
	j.mu.Lock()
	chain, known := j.cache.hashAt(after)
	j.mu.Unlock()
	f.pos = position{after, chain}
	f.needsReload = !known
	var behindSince time.Time // when the store was first seen to lack acknowledged writes, or zero
	for {
		if err := j.checkOpen(ctx); err != nil {
			return err
		}
		err := f.step(ctx)
		code := journal.CodeOf(err)
		if code != journal.ErrBehind {
			behindSince = time.Time{}
		} else if behindSince.IsZero() {
			behindSince = time.Now()
		}
		switch {
		case f.fatal != nil:
			return f.fatal
		case ctx.Err() != nil:
			return ctx.Err()
		case err == nil:
			continue
		}
		// Corruption is retried too, because a concurrent compaction has the same symptoms. The leader detects
		// real corruption. An error without a code comes straight from the Redis client.
		retryable := code == journal.ErrFailed || code == journal.ErrCorrupt || code == "" && isTransient(err) ||
			code == journal.ErrBehind && time.Since(behindSince) < journal.RepairLeases*j.opts.Lease
		if !retryable {
			return j.translate("follow", err)
		}
		if time.Since(f.lastWarning) > time.Minute {
			f.lastWarning = time.Now()
			j.opts.Log.Warn("cannot follow the journal for now", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(maxBackoff):
		}
	}
}

// follower is the state of one call of Follow.
type follower struct {
	j             *Journal
	pos           position // the last record delivered
	needsReload   bool     // the next step restarts from the snapshot
	reset, record func(uint64, []byte) error
	fatal         error // ends Follow: a callback failed
	lastWarning   time.Time
}

// step delivers the next page of records, or reloads if necessary.
func (f *follower) step(ctx context.Context) error {
	if f.needsReload {
		return f.reload(ctx)
	}
	node, err := f.j.node(ctx)
	if err != nil {
		return err
	}
	callCtx, cancel := context.WithTimeout(ctx, followBlock+callTimeout)
	defer cancel()
	got, err := node.XRead(callCtx,
		&redis.XReadArgs{Streams: []string{f.j.keys.records, streamID(f.pos.seq)}, Count: pageRecords, Block: followBlock}).Result()
	if errors.Is(err, redis.Nil) { // No record arrived in time.
		return f.checkLog(callCtx)
	}
	if err != nil {
		return err
	}

	page, err := f.j.parseEntries(got[0].Messages)
	if err != nil {
		return err
	}
	for _, e := range page {
		continuesLog := e.seq == f.pos.seq+1 && e.chain == f.pos.chain.next(e.data)
		if !continuesLog {
			f.needsReload = true
			return nil
		}
		f.fatal = f.record(e.seq, e.data)
		if f.fatal != nil {
			return f.fatal
		}
		f.pos = e.position
		f.j.cacheRecord(e.position, e.data, false) // false: this is a record, not the starting position of a load
	}
	return f.checkLog(callCtx)
}

// checkLog advances the watermark (the last record known to be acknowledged), and requests a reload if the log was
// compacted or has diverged.
func (f *follower) checkLog(ctx context.Context) error {
	w := f.j.currentWatermark()
	s, m, err := f.j.readStatus(ctx)
	if err == nil {
		err = f.j.checkWatermark(ctx, w, m)
	}
	if err == nil && m.ackedSeq > w.records.seq && m.ackedSeq <= m.lastSeq {
		err = f.adoptWatermark(ctx, m)
	}
	if err != nil {
		return err
	}

	switch {
	case m.snapshotSeq > f.pos.seq: // The next record was compacted.
		f.needsReload = true
	case m.lastSeq == f.pos.seq && m.chain != f.pos.chain: // The log has the same length, but different records.
		f.needsReload = true
	case m.lastSeq < f.pos.seq && s.Leader != "": // The log has lost records that are not known to be acknowledged.
		f.needsReload = true
	}
	return nil
}

// adoptWatermark advances the watermark to the last record that the leader has published as acknowledged, if this
// server has read that record.
func (f *follower) adoptWatermark(ctx context.Context, m metadata) error {
	f.j.mu.Lock()
	chain, known := f.j.cache.hashAt(m.ackedSeq)
	f.j.mu.Unlock()
	if !known {
		return nil
	}
	acked := watermark{records: position{m.ackedSeq, chain}}
	// The cache may hold an unacknowledged record of that number, from an earlier primary.
	if differs, err := f.j.recordDiffers(ctx, acked.records, m); err != nil || differs {
		return err
	}
	f.j.advanceWatermark(acked)
	f.j.saved.advance(acked)
	f.j.saved.sync()
	return nil
}

// reload restarts from the latest snapshot.
func (f *follower) reload(ctx context.Context) error {
	// Load skips its snapshot callback if there is no snapshot, but the caller must still be reset before any record.
	didReset := false
	doReset := func(seq uint64, state []byte) error {
		didReset = true
		f.fatal = f.reset(seq, state)
		return f.fatal
	}
	err := f.j.Load(ctx, doReset, func(seq uint64, rec []byte) error {
		if !didReset {
			if err := doReset(0, nil); err != nil {
				return err
			}
		}
		f.fatal = f.record(seq, rec)
		return f.fatal
	})
	if err == nil && !didReset {
		err = doReset(0, nil)
	}
	if err != nil {
		return err
	}
	f.j.mu.Lock()
	f.pos = f.j.cache.end()
	f.needsReload = false
	f.j.mu.Unlock()
	return nil
}
