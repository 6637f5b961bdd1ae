package redis

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
)

// This file implements leader election. The leader holds a lease, a Redis key with a TTL, and renews it three times per
// lease period. Each acquisition increments a fencing token, with which Redis rejects writes from earlier leaders.
//
// A Redis failover can lose the newest records. A new leader therefore first restores any that are in its own cache,
// and then checks the log against its watermark: the last record that it knows to be acknowledged. Records are compared
// by their chain hash, which covers a record and all records before it.

// term is one period of leadership. It expires, by the monotonic clock, unless its lease is renewed.
type term struct {
	holder, token string        // token is the fencing token; holder is "TOKEN:SERVER_ID", which every write checks
	leaseValue    string        // the value of the lease key: "SERVER_ID TOKEN URL"
	lost          chan struct{} // closed when the term ends
	tail          position      // the last record; guarded by Journal.writeMu
	snapshots     int           // counter that makes snapshot keys unique; guarded by Journal.writeMu

	mu      sync.Mutex
	expires time.Time
	err     error // the store's last error since the lease was renewed
}

func (t *term) remaining() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	select {
	case <-t.lost:
		return 0
	default:
		return time.Until(t.expires)
	}
}

func (t *term) setLastError(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.err = err
}

func (t *term) lastError() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.err
}

// endTerm ends a term locally. It does not release the lease in Redis.
func (j *Journal) endTerm(t *term) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.term == t {
		j.term = nil
		close(t.lost)
	}
}

// Campaign implements journal.Shared.
func (j *Journal) Campaign(ctx context.Context, url string) (<-chan struct{}, error) {
	if strings.ContainsAny(url, " \n") {
		return nil, fmt.Errorf("cannot advertise the address %q: it contains white space", url)
	}
	var behindSince time.Time // when Redis was first seen to lack acknowledged records, or zero
	var lastWarning time.Time
	for {
		if err := j.checkOpen(ctx); err != nil {
			return nil, err
		}
		lost := make(chan struct{})
		wait, err := j.tryAcquire(ctx, url, lost)
		switch code := journal.CodeOf(j.translate("lead", err)); {
		case err == nil && wait == 0:
			return lost, nil
		case code == journal.ErrBehind:
			// Another server may have the missing records, so give it time to become leader and restore them.
			if behindSince.IsZero() {
				behindSince = time.Now()
			}
			if time.Since(behindSince) > recoveryLeases*j.opts.Lease {
				return nil, err
			}
			wait = j.opts.Lease / 2
		case code == journal.ErrDeposed, code == journal.ErrFull, err != nil && isTransient(err):
			if time.Since(lastWarning) > time.Minute {
				lastWarning = time.Now()
				j.opts.Log.Warn("this server cannot become leader for now, and keeps trying", "err", j.translate("lead", err))
			}
		case err != nil:
			return nil, j.translate("lead", err)
		default: // Another server holds the lease.
			behindSince = time.Time{}
		}
		if wait <= 0 { // The attempt failed without giving a delay, so use the polling interval.
			wait = j.opts.Lease / 6
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(wait):
		}
	}
}

// tryAcquire makes one attempt to acquire the lease. It returns 0 on success, or the delay before the next attempt if
// another server holds it. lost is closed when the new term ends.
func (j *Journal) tryAcquire(ctx context.Context, url string, lost chan struct{}) (time.Duration, error) {
	sentAt := time.Now()
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	reply, err := j.eval(callCtx, acquireScript, j.keys.forLease(), j.serverID, j.opts.Lease.Milliseconds(), url,
		j.opts.Site, formatVersion)
	if err != nil {
		return 0, err
	}

	switch reply[0] {
	case "held": // Another server holds the lease, and reply[1] is its remaining TTL.
		ms, _ := strconv.Atoi(reply[1]) // PTTL returns an integer.
		// Retry just after the lease expires, but poll often enough to notice a resignation.
		return min(max(time.Duration(ms+1)*time.Millisecond, 5*time.Millisecond), j.opts.Lease/6), nil
	case "site": // The journal's tasks run on another host or cluster, which reply[1] names.
		return 0, journal.ErrWrongSite.Errorf(
			"the tasks of journal %s run at %q, and this server is at %q: it can follow, but must not become leader, because it "+
				"cannot see them. Start it on that machine with the same --data; or, once that machine is certainly off, move the "+
				"journal here: gpupool journal adopt", j.name, reply[1], j.opts.Site)
	case "version":
		return 0, j.versionError(reply[1])
	case "half": // An import was started and not completed.
		return 0, journal.ErrCorrupt.Errorf(
			"journal %s is incomplete: its import was interrupted. Delete its keys, %s*, and import again",
			j.name, strings.TrimSuffix(j.keys.meta, "meta"))
	}

	// The reply is "ok", the fencing token, and the last record's sequence number and chain hash.
	t := &term{token: reply[1], holder: reply[1] + ":" + j.serverID, lost: lost, expires: sentAt.Add(j.opts.Lease)}
	t.leaseValue = j.serverID + " " + t.token + " " + url
	if _, err := fmt.Sscan(reply[2], &t.tail.seq); err != nil {
		return 0, j.corrupt("its last record is %q, which is not a number", reply[2])
	}
	t.tail.chain = chainHash(reply[3])
	return 0, j.beginTerm(ctx, t)
}

// beginTerm starts a term. It restores any records that the store has lost and that are in this server's cache. It
// fails if acknowledged records are still missing.
func (j *Journal) beginTerm(ctx context.Context, t *term) error {
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	j.mu.Lock()
	if old := j.term; old != nil {
		close(old.lost)
	}
	j.term = t
	missing, tailInCache := j.cache.after(t.tail) // the cached records beyond the end of the stored log
	j.mu.Unlock()
	go j.renewLoop(t)        //nolint:gosec // A term outlives the context of Campaign.
	err := j.loadWatermark() // Other servers that share the watermark file may have advanced it.

	// Append the missing records again, one page at a time.
	for n := 0; n < len(missing) && err == nil; n += pageRecords {
		var records [][]byte
		for _, k := range missing[n:min(n+pageRecords, len(missing))] {
			records = append(records, k.data)
		}
		err = j.appendRecords(ctx, t, records)
	}
	if err == nil && len(missing) > 0 {
		j.opts.Log.Warn("restored records that Redis had lost from this server's cache", "records", len(missing), "last", t.tail.seq)
	}

	if err == nil {
		err = j.checkWatermark(ctx, t.tail)
	}
	if err == nil && (j.opts.MinReplicas > 0 || j.opts.Fsync) {
		err = j.appendRecords(ctx, t, nil) // Wait until the previous leader's last records are durable.
	}
	if err != nil {
		j.endTerm(t)
		_ = j.releaseLease(ctx, t) // If this fails, the lease expires.
		return err
	}

	j.mu.Lock()
	if !tailInCache {
		j.cache.reset(t.tail)
	}
	j.mu.Unlock()
	return nil
}

// checkWatermark returns ErrBehind unless the log, which ends at tail, contains the last record that this server knows
// to be acknowledged.
func (j *Journal) checkWatermark(ctx context.Context, tail position) error {
	j.mu.Lock()
	// Take the later of the watermark in memory and the one in the watermark file.
	watermark := j.watermark
	if j.savedWatermark.seq > watermark.seq {
		watermark = j.savedWatermark
	}
	j.mu.Unlock()
	if watermark.seq == 0 {
		return nil
	}

	// Find the chain hash that Redis has at the watermark: that of the tail, the snapshot or a record in between.
	storedHash := tail.chain
	if tail.seq > watermark.seq {
		m, err := j.readMetadata(ctx)
		if err != nil {
			return err
		}
		switch {
		case m.snapshotSeq > watermark.seq:
			return nil // The record was compacted, so its hash is gone.
		case m.snapshotSeq == watermark.seq:
			storedHash = m.snapChain
		default:
			page, err := j.readPage(ctx, position{seq: watermark.seq - 1}, streamID(watermark.seq), 1)
			if err != nil {
				return err
			}
			if len(page) == 0 {
				return j.corrupt("record %d is missing", watermark.seq)
			}
			storedHash = page[0].chain
		}
	}
	if tail.seq >= watermark.seq && storedHash == watermark.chain {
		return nil
	}

	detail := fmt.Sprintf("it ends at record %d", tail.seq)
	if tail.seq >= watermark.seq {
		detail = fmt.Sprintf("its record %d differs", watermark.seq)
	}
	return journal.ErrBehind.Errorf(
		"journal %s has lost what was acknowledged: this server knows of record %d, and %s. Continuing would lose tasks or run "+
			"some twice, so this server does not become leader. Restore newer Redis data, or import the newest export; to continue "+
			"with the remaining data, remove %s on every server (docs/operations.md says what is lost then)",
		j.name, watermark.seq, detail, cmp.Or(j.opts.WatermarkFile, "the cached state, by a restart,"))
}

// renewLoop renews the lease until the term ends.
func (j *Journal) renewLoop(t *term) {
	defer j.endTerm(t)
	interval := j.opts.Lease / 3
	retryDelay := j.opts.Lease / 20
	for wait := interval; ; {
		left := t.remaining()
		select {
		case <-t.lost:
			return
		case <-time.After(min(wait, left)):
		}
		sentAt := time.Now()
		left = t.remaining()
		if left <= 0 {
			j.opts.Log.Warn("the leader lease expired: this server is no longer the leader", "err", t.lastError())
			return
		}

		callCtx, stop := context.WithTimeout(context.Background(), min(left, interval))
		reply, err := j.renew(callCtx, t)
		stop()
		switch {
		case err != nil:
			t.setLastError(err)
			wait = retryDelay
		case reply[0] != "ok":
			j.opts.Log.Warn("another server is the leader now", "holder", reply[1])
			return
		default:
			t.mu.Lock()
			t.expires = sentAt.Add(j.opts.Lease)
			t.err = nil
			t.mu.Unlock()
			wait = interval
			j.saveWatermark()
		}
	}
}

func (j *Journal) renew(ctx context.Context, t *term) ([]string, error) {
	j.mu.Lock()
	acked := j.watermark.seq
	j.mu.Unlock()
	return j.eval(ctx, renewScript, j.keys.forLease(), t.holder, t.leaseValue, j.opts.Lease.Milliseconds(),
		formatSeq(acked))
}

// Resign implements journal.Shared.
func (j *Journal) Resign(ctx context.Context) error {
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	j.mu.Lock()
	t := j.term
	j.mu.Unlock()
	if t == nil {
		return nil
	}
	j.endTerm(t)
	return j.releaseLease(ctx, t)
}

// releaseLease deletes the lease in Redis, if t still holds it.
func (j *Journal) releaseLease(ctx context.Context, t *term) error {
	_, err := j.eval(ctx, resignScript, j.keys.forLease(), t.holder)
	return j.translate("resign from", err)
}

// Adopt assigns the journal to this server's site (the host or cluster on which it runs tasks), and returns the
// previous site. It fails while there is a leader.
func (j *Journal) Adopt(ctx context.Context) (previous string, err error) {
	if err := j.checkOpen(ctx); err != nil {
		return "", err
	}
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	reply, err := j.eval(callCtx, adoptScript, j.keys.forLease(), j.opts.Site, formatVersion)
	switch {
	case err != nil:
		return "", j.translate("move", err)
	case reply[0] == "held":
		return "", journal.ErrLocked.Errorf("there is a leader (%s): stop all servers of the old site first", reply[1])
	case reply[0] == "version" && reply[1] == "none":
		return "", journal.ErrFailed.Errorf("journal %s is empty: any server may become leader", j.name)
	case reply[0] == "version":
		return "", j.versionError(reply[1])
	}
	return reply[1], nil
}

// Status implements journal.Shared.
func (j *Journal) Status(ctx context.Context) (s journal.Status, err error) {
	if err := j.checkOpen(ctx); err != nil {
		return s, err
	}
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	s, _, err = j.readStatus(callCtx)
	return s, j.translate("read", err)
}

func (k keys) forLease() []string { return []string{k.meta, k.lease} }
