package redis

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/gpupool/gpupool/internal/journal"
)

const (
	chunkBytes    = 1 << 20 // size of a snapshot chunk
	pageRecords   = 500     // records per read
	chunksPerRead = 8
	chunkTTL      = 10 * time.Minute // uncommitted chunks expire after this time
)

// The journal's records are a Redis stream, and its snapshot is a Redis hash of numbered chunks. Lua scripts do the
// writes. Each takes t.holder, which identifies this server's term as the leader, so that Redis can reject a deposed
// leader. reply[0] is a script's status: "ok", or a reason for refusing, such as "sequence" for a wrong sequence number.

// Snapshot implements journal.Journal. It uploads the state in chunks under a new key. One script then makes that
// key the current snapshot, and deletes the old snapshot and the records up to seq.
func (j *Journal) Snapshot(ctx context.Context, seq uint64, state []byte) error {
	if err := j.repairIfBehind(ctx); err != nil {
		return err
	}
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	t, err := j.currentTerm(ctx)
	if err != nil {
		return err
	}
	m, err := j.readMetadata(ctx)
	if err != nil {
		return j.translate("write to", err)
	}
	key, chunks, err := j.uploadChunks(ctx, t, state)
	if err != nil {
		return err
	}
	old := cmp.Or(m.snapKey, key) // The script takes the new key in place of the old one if there is no snapshot yet.
	reply, err := j.evalWithRetry(ctx, t, j.eval, commitSnapshotScript, []string{j.keys.meta, j.keys.records, key, old}, t.holder,
		formatSeq(seq), chunks, checksum(state))
	switch {
	case err != nil:
		return err
	case reply[0] == "sequence":
		return journal.ErrSequence.Errorf("a snapshot at record %d does not fit journal %s with records %s to %s",
			seq, j.name, reply[1], reply[2])
	case reply[0] != "ok":
		return journal.ErrFailed.Errorf(
			"the snapshot at record %d was rejected by journal %s (%s): the older one is still there",
			seq, j.name, strings.Join(reply, " "))
	}
	return nil
}

// uploadChunks uploads a snapshot in chunks, without committing it.
func (j *Journal) uploadChunks(ctx context.Context, t *term, state []byte) (key string, chunks int, err error) {
	t.snapshots++
	key = fmt.Sprintf("%s%s-%d", j.keys.snap, t.holder, t.snapshots)
	for chunk := range slices.Chunk(state, chunkBytes) {
		_, err := j.evalWithRetry(ctx, t, j.eval, putChunkScript, []string{j.keys.meta, key}, t.holder, chunks, chunk,
			int(chunkTTL.Seconds()))
		if err != nil {
			j.deleteChunks(key)
			return "", 0, err
		}
		chunks++
	}
	return key, chunks, nil
}

// deleteChunks frees the chunks of a failed upload without waiting for their TTL. This is safe because no commit was
// sent.
func (j *Journal) deleteChunks(key string) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	node, err := j.node(ctx)
	if err == nil {
		err = node.Del(ctx, key).Err()
	}
	if err != nil {
		j.opts.Log.Debug("cannot delete uncommitted snapshot chunks; they will expire", "err", err)
	}
}

// Restore implements journal.Restorer. This server must be the leader.
func (j *Journal) Restore(ctx context.Context, seq uint64, state []byte) error {
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	t, err := j.currentTerm(ctx)
	if err != nil {
		return err
	}
	key, chunks, err := j.uploadChunks(ctx, t, state)
	if err != nil {
		return err
	}
	// The earlier records are not imported, so a new hash chain starts from the snapshot.
	pos := position{seq, chainHash("").next(state)}
	reply, err := j.evalWithRetry(ctx, t, j.eval, restoreScript, []string{j.keys.meta, key}, t.holder, formatSeq(seq), chunks,
		checksum(state), string(pos.chain))
	switch {
	case err != nil:
		return err
	case reply[0] == "sequence":
		return journal.ErrSequence.Errorf("an import needs an empty journal, but %s has records up to %s", j.name, reply[1])
	case reply[0] != "ok":
		return journal.ErrFailed.Errorf(
			"the snapshot was rejected by journal %s %v: set maxmemory-policy noeviction and import again", j.name, reply)
	}
	t.tail = pos
	return nil
}

// SetImportComplete implements journal.ImportMarker. This server must be the leader.
func (j *Journal) SetImportComplete(ctx context.Context, complete bool) error {
	mark := "half" // the stored marker of an incomplete import
	if complete {
		mark = ""
	}
	return j.write(ctx, markImportScript, []string{j.keys.meta}, mark)
}

func checksum(b []byte) string {
	return strconv.FormatUint(uint64(crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))), 16)
}

// metadata is the parsed Redis hash that describes the journal. A chain hash covers a record and all records before it.
type metadata struct {
	version, site                  string    // the format version, and the host or cluster that runs the journal's tasks
	snapKey, snapSum               string    // the snapshot's Redis key ("" if there is none) and its checksum
	lastSeq, snapshotSeq, ackedSeq uint64    // sequence numbers of the last record, the snapshot and the last acknowledged record
	chain, snapChain               chainHash // the chain hashes at lastSeq and at snapshotSeq
	snapChunks                     uint64
	files                          position // the last fileBatch
}

func (j *Journal) readMetadata(ctx context.Context) (m metadata, err error) {
	node, err := j.node(ctx)
	if err != nil {
		return m, err
	}
	h, err := node.HGetAll(ctx, j.keys.meta).Result()
	if err != nil {
		return m, err
	}
	m = metadata{
		version:   h["version"],
		site:      h["site"],
		snapKey:   h["snap_key"],
		snapSum:   h["snap_sum"],
		chain:     chainHash(h["chain"]),
		snapChain: chainHash(h["snap_chain"]),
		files:     position{chain: chainHash(h["file_batch_id"])},
	}
	if m.version == "" {
		return m, nil // The journal is new.
	}
	if m.version != formatVersion {
		return m, j.versionError(m.version)
	}
	for _, x := range []struct {
		name string
		into *uint64
	}{{"last", &m.lastSeq}, {"snap", &m.snapshotSeq}, {"acked", &m.ackedSeq}, {"snap_parts", &m.snapChunks}, {"file_batch", &m.files.seq}} {
		if s := h[x.name]; s != "" {
			if *x.into, err = strconv.ParseUint(s, 10, 64); err != nil {
				return m, j.corrupt("its %s is %q, which is not a number", x.name, s)
			}
		}
	}
	return m, nil
}

func (j *Journal) versionError(version string) error {
	return journal.ErrVersion.Errorf(
		"journal %s has format %s and this gpupool reads %s: start the version that wrote it, or a newer one",
		j.name, version, formatVersion)
}

// Load implements journal.Journal. It returns ErrBehind instead of a state without acknowledged writes, in which a
// revoked token would be valid.
func (j *Journal) Load(ctx context.Context, snapshot, record func(uint64, []byte) error) error {
	if err := j.checkOpen(ctx); err != nil {
		return err
	}
	w, err := j.loadWatermark()
	if err != nil {
		return err
	}
	m, err := j.readMetadata(ctx)
	if err != nil {
		return j.translate("read", err)
	}
	if err = j.translate("read", j.checkWatermark(ctx, w, m)); err == nil {
		err = j.load(ctx, m, snapshot, record)
	}
	// A concurrent snapshot deletes records, which looks like corruption.
	if journal.CodeOf(err) == journal.ErrCorrupt {
		if current, metaErr := j.readMetadata(ctx); metaErr == nil && current.snapKey != m.snapKey {
			return journal.Wrapf(err, journal.ErrFailed, "journal %s was compacted while it was read: try again", j.name)
		}
	}
	return err
}

func (j *Journal) load(ctx context.Context, m metadata, snapshot, record func(uint64, []byte) error) error {
	pos := position{m.snapshotSeq, m.snapChain}
	if m.snapKey != "" {
		state, err := j.readSnapshot(ctx, m)
		if err != nil {
			return err
		}
		if err := snapshot(m.snapshotSeq, state); err != nil {
			return err
		}
	}
	j.cacheRecord(pos, nil, true /* isStart */)
	for pos.seq < m.lastSeq {
		page, err := j.readPage(ctx, pos, "+", pageRecords) // "+" is the end of the stream.
		if err != nil {
			return j.translate("read", err)
		}
		if len(page) == 0 {
			return j.corrupt("it ends at record %d, and %d was written", pos.seq, m.lastSeq)
		}
		for _, e := range page {
			if e.seq > m.lastSeq {
				return nil // The record was appended after Load began.
			}
			if e.seq != pos.seq+1 {
				return j.corrupt("record %d is missing", pos.seq+1)
			}
			if e.chain != pos.chain.next(e.data) {
				return j.corrupt("record %d does not match the hash chain", e.seq)
			}
			if err := record(e.seq, e.data); err != nil {
				return err
			}
			pos = e.position
			j.cacheRecord(pos, e.data, false /* isStart */)
		}
	}
	if pos.chain != m.chain {
		return j.corrupt("its last record, %d, does not match its metadata", pos.seq)
	}
	return nil
}

// readSnapshot reads the latest snapshot and verifies its checksum.
func (j *Journal) readSnapshot(ctx context.Context, m metadata) ([]byte, error) {
	node, err := j.node(ctx)
	if err != nil {
		return nil, j.translate("read", err)
	}
	var state []byte
	for first := uint64(0); first < m.snapChunks; first += chunksPerRead {
		var names []string
		for n := first; n < min(first+chunksPerRead, m.snapChunks); n++ {
			names = append(names, strconv.FormatUint(n, 10))
		}
		chunks, err := node.HMGet(ctx, m.snapKey, names...).Result()
		if err != nil {
			return nil, j.translate("read", err)
		}
		for _, chunk := range chunks {
			text, _ := chunk.(string) // A missing chunk fails the checksum.
			state = append(state, text...)
		}
	}
	if checksum(state) != m.snapSum {
		return nil, j.corrupt("the snapshot at record %d does not match its checksum", m.snapshotSeq)
	}
	return state, nil
}

// entry is a record with its position.
type entry struct {
	position
	data []byte
}

// readPage reads at most limit records after a position, up to and including the stream ID to.
func (j *Journal) readPage(ctx context.Context, after position, to string, limit int64) ([]entry, error) {
	node, err := j.node(ctx)
	if err != nil {
		return nil, err
	}
	msgs, err := node.XRangeN(ctx, j.keys.records, streamID(after.seq+1), to, limit).Result()
	if err != nil {
		return nil, err
	}
	return j.parseEntries(msgs)
}

func streamID(seq uint64) string { return formatSeq(seq) + "-0" }

// parseEntries decodes stream entries. Each has the ID "SEQ-0", its data in the field "d" and its chain hash in "c".
func (j *Journal) parseEntries(msgs []redis.XMessage) ([]entry, error) {
	out := make([]entry, 0, len(msgs))
	for _, m := range msgs {
		text, ok := strings.CutSuffix(m.ID, "-0")
		seq, err := strconv.ParseUint(text, 10, 64)
		data, hasData := m.Values["d"].(string)
		c, hasChain := m.Values["c"].(string)
		if !ok || err != nil || !hasData || !hasChain {
			return nil, j.corrupt("entry %s of its stream is not a record", m.ID)
		}
		out = append(out, entry{position{seq, chainHash(c)}, []byte(data)})
	}
	return out, nil
}

// cacheRecord adds a record that was read to the cache. With isStart, pos is the position at which reading began.
// If pos neither extends the cache nor matches a position in it, the cache is emptied and restarts at pos.
func (j *Journal) cacheRecord(pos position, data []byte, isStart bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !isStart && pos.seq == j.cache.end().seq+1 {
		j.cache.push(pos.chain, data)
	} else if c, known := j.cache.hashAt(pos.seq); !known || c != pos.chain {
		j.cache.reset(pos)
	}
}
