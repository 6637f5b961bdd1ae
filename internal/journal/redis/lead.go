package redis

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/journal"
)

// This file implements leader election. The leader holds a lease, a Redis key with a TTL, and renews it three times per
// lease period. Each acquisition increments a fencing token, with which Redis rejects writes from earlier leaders.
//
// A Redis failover can lose the newest writes. A new leader therefore first restores any that are in its own cache,
// and then checks the journal against its watermark. Only the last leader is sure to have all of them, so the others
// give it a head start on a new primary.

// term is one period of leadership. It expires, by the monotonic clock, unless its lease is renewed.
type term struct {
	holder, token string        // token is the fencing token; holder is "TOKEN:SERVER_ID", which every write checks
	leaseValue    string        // the value of the lease key: "SERVER_ID TOKEN URL"
	lost          chan struct{} // closed when the term ends
	tail          position      // the last record; guarded by Journal.writeMu
	filesTail     position      // the last fileBatch; guarded by fileWriter.writeMu
	repairing     atomic.Bool   // a repair that renewLoop has started is running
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

// errYielded means that the lease is free, but was left to the last leader.
var errYielded = errors.New("the last leader has not seen this Redis primary yet")

// Campaign implements journal.Shared.
func (j *Journal) Campaign(ctx context.Context, url string) (<-chan struct{}, error) {
	if strings.ContainsAny(url, " \n") {
		return nil, fmt.Errorf("cannot advertise the address %q: it contains white space", url)
	}
	var behindSince time.Time   // when Redis was first seen to lack acknowledged records, or zero
	var yieldingSince time.Time // when the last leader's head start began, or zero
	var lastWarning time.Time
	for {
		if err := j.checkOpen(ctx); err != nil {
			return nil, err
		}
		lost := make(chan struct{})
		yield := j.opts.AwaitLastLeader && (yieldingSince.IsZero() || time.Since(yieldingSince) < headStartLeases*j.opts.Lease)
		wait, err := j.tryAcquire(ctx, url, lost, yield)
		switch code := journal.CodeOf(j.translate("lead", err)); {
		case err == nil && wait == 0:
			return lost, nil
		case errors.Is(err, errYielded):
			if yieldingSince.IsZero() {
				yieldingSince = time.Now()
				j.opts.Log.Info("Redis has a new primary: waiting for the last leader, which may have writes to restore",
					"timeout", headStartLeases*j.opts.Lease)
			}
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
			behindSince, yieldingSince = time.Time{}, time.Time{}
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
// another server holds it. lost is closed when the new term ends. With yield, it may return errYielded.
func (j *Journal) tryAcquire(ctx context.Context, url string, lost chan struct{}, yield bool) (time.Duration, error) {
	if err := j.requireClosed(ctx); err != nil { // Redis may have been down at the start.
		return 0, err
	}
	if err := j.RequireDurable(ctx); err != nil {
		return 0, err
	}
	sentAt := time.Now()
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := j.requireFsync(callCtx); err != nil {
		return 0, err
	}
	reply, err := j.eval(callCtx, acquireScript, append(j.keys.forLease(), j.keys.standby), j.serverID, j.opts.Lease.Milliseconds(), url,
		j.opts.Site, formatVersion, yield)
	if err != nil {
		return 0, err
	}

	switch reply[0] {
	case "held": // Another server holds the lease, and reply[1] is its remaining TTL.
		ms, _ := strconv.Atoi(reply[1]) // PTTL returns an integer.
		// Retry just after the lease expires, but poll often enough to notice a resignation.
		return min(max(time.Duration(ms+1)*time.Millisecond, 5*time.Millisecond), j.opts.Lease/6), nil
	case "yield":
		return 0, errYielded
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

	// The reply is "ok" and the fencing token.
	t := &term{token: reply[1], holder: reply[1] + ":" + j.serverID, lost: lost, expires: sentAt.Add(j.opts.Lease)}
	t.leaseValue = j.serverID + " " + t.token + " " + url
	return 0, j.beginTerm(ctx, t)
}

// beginTerm starts a term, or releases the lease if the journal is unusable.
func (j *Journal) beginTerm(ctx context.Context, t *term) error {
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	j.files.writeMu.Lock()
	defer j.files.writeMu.Unlock()
	j.mu.Lock()
	if old := j.term; old != nil {
		close(old.lost)
	}
	j.term = t
	j.mu.Unlock()
	go j.renewLoop(t) //nolint:gosec // A term outlives the context of Campaign.

	err := j.takeOver(ctx, t)
	if err != nil {
		j.endTerm(t)
		restorable := j.currentWatermark()
		if journal.CodeOf(err) == journal.ErrBehind { // This server has restored all it can, so it needs no head start.
			restorable = watermark{}
		}
		_ = j.releaseLease(ctx, t, restorable) // If this fails, the lease expires.
	}
	return err
}

// takeOver restores the lost writes that are in this server's cache, and sets the term's tails. It fails if
// acknowledged writes are still missing.
func (j *Journal) takeOver(ctx context.Context, t *term) error {
	w, err := j.loadWatermark()
	if err != nil {
		return err
	}
	m, err := j.readMetadataAsLeader(ctx, t)
	if err != nil {
		return err
	}
	if t.filesTail, err = j.rewriteFiles(ctx, t, m.files); err != nil {
		return err
	}
	if t.tail, err = j.rewriteRecords(ctx, t, position{m.lastSeq, m.chain}); err != nil {
		return err
	}
	m.lastSeq, m.chain, m.files = t.tail.seq, t.tail.chain, t.filesTail
	if err := j.checkWatermark(ctx, w, m); err != nil {
		return err
	}
	// This server will act on the previous leader's last records, so they must be durable and in the watermark.
	return j.appendRecords(ctx, t, nil)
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
		case reply[0] == "deposed":
			j.opts.Log.Warn("another server is the leader now", "holder", reply[1])
			return
		default:
			t.mu.Lock()
			t.expires = sentAt.Add(j.opts.Lease)
			t.err = nil
			t.mu.Unlock()
			wait = interval
			if reply[0] == "sequence" && t.repairing.CompareAndSwap(false, true) {
				go func() { // The repair can take longer than the lease.
					defer t.repairing.Store(false)
					_ = j.repair(context.Background(), t) // It logs its failure.
				}()
			}
			j.saved.sync()
		}
	}
}

func (j *Journal) renew(ctx context.Context, t *term) ([]string, error) {
	w := j.currentWatermark()
	return j.eval(ctx, renewScript, j.keys.forLease(), t.holder, t.leaseValue, j.opts.Lease.Milliseconds(),
		formatSeq(w.records.seq), formatSeq(w.files.seq))
}

// Resign implements journal.Shared.
func (j *Journal) Resign(ctx context.Context) error {
	_ = j.repairIfBehind(ctx) // The cache may be about to go. If this fails, the watermark still shows the loss.
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	j.mu.Lock()
	t := j.term
	j.mu.Unlock()
	if t == nil {
		return nil
	}
	j.endTerm(t)
	return j.releaseLease(ctx, t, j.currentWatermark())
}

// releaseLease deletes the lease in Redis, if t still holds it. If Redis ends before restorable, this server gets a
// head start in the next election.
func (j *Journal) releaseLease(ctx context.Context, t *term, restorable watermark) error {
	_, err := j.eval(ctx, resignScript, j.keys.forLease(), t.holder, formatSeq(restorable.records.seq), formatSeq(restorable.files.seq))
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
	s.HasStandby = err == nil && (s.Self || s.Leader == "") && j.hasStandby(callCtx)
	return s, j.translate("read", err)
}

func (j *Journal) hasStandby(ctx context.Context) bool {
	node, err := j.node(ctx)
	if err != nil {
		return false
	}
	server, err := node.Get(ctx, j.keys.standby).Result()
	return err == nil && server != j.serverID
}

func (k keys) forLease() []string { return []string{k.meta, k.lease} }

// Term returns the number of this server's leadership, which is one more than the previous leader's. It is 0 on a follower.
func (j *Journal) Term() uint64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.term == nil {
		return 0
	}
	n, _ := strconv.ParseUint(j.term.token, 10, 64) // Redis has formatted it.
	return n
}
