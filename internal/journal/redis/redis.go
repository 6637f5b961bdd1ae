// Package redis stores a journal in Redis 7 or Valkey, for high availability. It consists of a stream of records,
// the latest snapshot, and the leader's lease. All keys share a hash tag, so a Cluster keeps them in one slot.
//
// Each leader gets a fencing token that every write checks, so a deposed leader cannot write. Each append names the
// preceding record, which makes a retry after a lost reply idempotent. Records form a hash chain, which
// reveals a store that was rolled back or has diverged.
//
// An Append is one round trip, including the wait for replicas. Each server caches the latest 32 MiB of records, and
// as much of the files that it has written.
package redis

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/redis/go-redis/v9"

	"github.com/gpupool/gpupool/internal/journal"
)

// formatVersion changes when an older gpupool could not read the keys any more.
const formatVersion = "1"

// Journal is an open connection to the store.
type Journal struct {
	opts     Options
	client   redis.UniversalClient
	address  *redis.UniversalOptions // of client
	name     string                  // the redacted URL, for messages
	serverID string                  // random ID, unique to each Open
	keys     keys

	knownClosed  atomic.Bool // see requireClosed
	knownDurable atomic.Bool // see RequireDurable
	knownToFsync atomic.Bool // see requireFsync

	writeMu sync.Mutex // serializes appends and snapshots
	files   fileWriter
	saved   watermarkFile

	mu        sync.Mutex
	closed    bool
	term      *term // the current period of leadership; nil unless this server is the leader
	cache     recordCache
	watermark watermark
}

// keys holds the names of a journal's Redis keys; snap and file are prefixes. See scripts.go and files.go.
type keys struct{ meta, records, lease, standby, snap, files, file, fileBatches string }

func newKeys(name string) keys {
	tag := "gpupool:{" + name + "}:"
	return keys{
		meta:        tag + "meta",
		records:     tag + "facts",
		lease:       tag + "lease",
		standby:     tag + "standby",
		snap:        tag + "snap:",
		files:       tag + "files",
		file:        tag + "file:",
		fileBatches: tag + "file-batches",
	}
}

// node returns the client of the node that owns the keys. A write and its WAIT must go to the same node.
func (j *Journal) node(ctx context.Context) (*redis.Client, error) {
	switch c := j.client.(type) {
	case *redis.Client:
		return c, nil
	case *redis.ClusterClient:
		return c.MasterForKey(ctx, j.keys.meta)
	}
	return nil, fmt.Errorf("unexpected client type %T", j.client)
}

// checkOpen returns an error if the journal is closed or ctx is done.
func (j *Journal) checkOpen(ctx context.Context) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.closed {
		return journal.ErrClosed.Errorf("journal %s was closed: open it again", j.name)
	}
	return ctx.Err()
}

// currentTerm returns the current term, or ErrDeposed if this server is not the leader.
func (j *Journal) currentTerm(ctx context.Context) (*term, error) {
	if err := j.checkOpen(ctx); err != nil {
		return nil, err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.term == nil || j.term.remaining() <= 0 {
		return nil, j.deposed("this server is not the leader", nil)
	}
	return j.term, nil
}

// Append implements journal.Journal. It retries transient errors while the lease is valid, for at most
// writeTimeoutLeases lease periods.
func (j *Journal) Append(ctx context.Context, records [][]byte) (uint64, error) {
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	t, err := j.currentTerm(ctx)
	if err == nil && len(records) > 0 {
		err = j.appendRecords(ctx, t, records)
	}
	if err != nil {
		return 0, err
	}
	return t.tail.seq, nil
}

// appendRecords appends records and advances the term's tail. The caller holds writeMu.
func (j *Journal) appendRecords(ctx context.Context, t *term, records [][]byte) error {
	chained := make([]cachedRecord, len(records))
	c := t.tail.chain
	for i, r := range records {
		c = c.next(r)
		chained[i] = cachedRecord{c, r}
	}
	end, err := j.storeRecords(ctx, t, t.tail, chained)
	if journal.CodeOf(err) == journal.ErrBehind {
		if err = j.repairRecords(ctx, t); err == nil {
			end, err = j.storeRecords(ctx, t, t.tail, chained)
		}
	}
	if err == nil {
		err = j.acknowledge(watermark{records: t.tail}, watermark{records: end})
	}
	if err != nil {
		j.endTerm(t) // The outcome is unknown until the next leader loads the log.
		return err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	// The cache holds consecutive records, so empty it if the new ones do not follow its last.
	if j.cache.end() != t.tail {
		j.cache.reset(t.tail)
	}
	for _, r := range chained {
		j.cache.push(r.chain, r.data)
	}
	t.tail = end
	return nil
}

// storeRecords writes records durably, and returns the new end of the log. It returns ErrBehind unless the stored log
// ends at previous.
func (j *Journal) storeRecords(ctx context.Context, t *term, previous position, records []cachedRecord) (position, error) {
	args := []any{t.holder, t.token, formatSeq(previous.seq), string(previous.chain), ""}
	end := previous
	for _, r := range records {
		end = position{end.seq + 1, r.chain}
		args = append(args, string(r.chain), r.data)
	}
	args[4] = string(end.chain) // It was left empty above.
	reply, err := j.evalWithRetry(ctx, t, j.evalDurably, appendScript, []string{j.keys.meta, j.keys.records}, args...)
	if err == nil && reply[0] == "sequence" {
		err = j.behind("record %d, and it ends at record %s", previous.seq, reply[1])
	}
	return end, err
}

// evaluator is eval or evalDurably.
type evaluator func(ctx context.Context, s *redis.Script, keys []string, args ...any) ([]string, error)

// eval runs a script once.
func (j *Journal) eval(ctx context.Context, s *redis.Script, keys []string, args ...any) ([]string, error) {
	node, err := j.node(ctx)
	if err != nil {
		return nil, err
	}
	return scriptReply(s.Eval(ctx, node, keys, args...))
}

// evalDurably runs a script once, and waits for the replication and fsync that the options require.
func (j *Journal) evalDurably(ctx context.Context, s *redis.Script, keys []string, args ...any) ([]string, error) {
	if j.opts.MinReplicas == 0 && !j.opts.Fsync {
		return j.eval(ctx, s, keys, args...)
	}
	node, err := j.node(ctx)
	if err != nil {
		return nil, err
	}
	var scriptCmd, waitCmd *redis.Cmd
	command := []any{"wait"}
	wait := replicaWait
	if j.opts.Fsync {
		command = []any{"waitaof", 1} // 1 requires an fsync on the primary itself.
		wait = replicaFsyncWait
	}
	_, err = node.Pipelined(ctx, func(p redis.Pipeliner) error {
		scriptCmd = s.Eval(ctx, p, keys, args...)
		waitCmd = p.Do(ctx, append(command, j.opts.MinReplicas, wait.Milliseconds())...)
		return nil
	})
	reply, scriptErr := scriptReply(scriptCmd)
	if scriptErr != nil || reply[0] != "ok" {
		return reply, scriptErr
	}
	if err != nil {
		return nil, err
	}
	replicas, onDisk, err := parseWaitReply(waitCmd)
	if err != nil {
		return nil, err
	}
	if !onDisk || replicas < int64(j.opts.MinReplicas) {
		err := fmt.Errorf("%d of %d replicas confirmed the write within %s (primary synced: %t)", replicas, j.opts.MinReplicas, wait, onDisk)
		if j.opts.Fsync { // requireFsync sees neither the replicas' settings, nor any without CONFIG GET.
			err = fmt.Errorf("%w; journal.wait_for: disk needs appendonly yes, and appendfsync always or everysec, on every node", err)
		}
		return nil, &transientError{err}
	}
	return reply, nil
}

// parseWaitReply parses the reply to WAIT or WAITAOF.
func parseWaitReply(c *redis.Cmd) (replicas int64, onDisk bool, err error) {
	switch x := c.Val().(type) {
	case int64: // WAIT is used only when no fsync is required.
		return x, true, nil
	case []any: // WAITAOF returns whether the primary has synced (0 or 1), and how many replicas have.
		counts, err := c.Int64Slice()
		if err != nil || len(counts) != 2 {
			return 0, false, fmt.Errorf("unexpected reply to WAITAOF: %v", x)
		}
		return counts[1], counts[0] >= 1, nil
	}
	return 0, false, fmt.Errorf("unexpected reply to WAIT: %v", c.Val())
}

// evalWithRetry retries a script until Redis replies, a permanent error occurs, or the term ends.
func (j *Journal) evalWithRetry(ctx context.Context, t *term, eval evaluator, s *redis.Script, keys []string, args ...any) ([]string, error) {
	began := time.Now()
	pauses := backoff.ExponentialBackOff{InitialInterval: minBackoff, Multiplier: 2, MaxInterval: maxBackoff}
	for {
		left := t.remaining()
		if waited := time.Since(began); waited > writeTimeoutLeases*j.opts.Lease {
			return nil, journal.Wrapf(&transientError{t.lastError()}, journal.ErrFailed,
				"journal %s did not confirm a write within %s: %v. The write may or may not have been stored",
				j.name, waited.Round(time.Second), t.lastError())
		}
		if left <= 0 {
			return nil, j.deposed("its lease expired while Redis was unreachable", t.lastError())
		}
		callCtx, cancel := context.WithTimeout(ctx, min(left, callTimeout))
		reply, err := eval(callCtx, s, keys, args...)
		cancel()
		switch {
		case err == nil && reply[0] == "deposed":
			return nil, j.deposed("another server is the leader now ("+reply[1]+")", nil)
		case err == nil:
			return reply, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case !isTransient(err):
			return nil, j.translate("write to", err)
		}
		t.setLastError(err)
		select {
		case <-time.After(pauses.NextBackOff()):
		case <-t.lost:
		case <-ctx.Done():
		}
	}
}

// Timeouts and retry delays.
const (
	callTimeout = 2 * time.Second // for one call; shortened to the rest of the lease
	replicaWait = 500 * time.Millisecond
	// replicaFsyncWait is longer, because a replica may report its fsync only once a second.
	replicaFsyncWait   = 1500 * time.Millisecond
	writeTimeoutLeases = 4 // lease periods for which a write is retried

	headStartLeases = 2 // lease periods for which only the last leader may lead on a new primary
	// recoveryLeases is what remains of journal.RepairLeases after the old lease and the head start.
	recoveryLeases = journal.RepairLeases - 1 - headStartLeases

	minBackoff = 10 * time.Millisecond
	maxBackoff = 250 * time.Millisecond
)

// Close implements journal.Journal. A leader resigns first.
func (j *Journal) Close() error {
	if j.checkOpen(context.Background()) != nil {
		return nil // It is closed already.
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = j.Resign(ctx) // If this fails, the lease expires.
	j.mu.Lock()
	j.closed = true
	j.mu.Unlock()
	j.saved.sync()
	return j.client.Close()
}

func formatSeq(n uint64) string { return strconv.FormatUint(n, 10) }

// scriptReply returns a script's reply, which has at least one element.
func scriptReply(c *redis.Cmd) ([]string, error) {
	reply, err := c.StringSlice()
	if err == nil && len(reply) == 0 {
		err = errors.New("empty reply from a script")
	}
	return reply, err
}
