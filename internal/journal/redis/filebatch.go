package redis

import (
	"context"
	"crypto/rand"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/gpupool/gpupool/internal/journal"
)

// fileChange is one call of PutFile or RemoveFile.
type fileChange struct {
	op      string // "put", "remove" or "tombstone"
	name    string
	content []byte
	ttl     time.Duration
}

// fileBatch holds the changes that are written together. Batches are numbered like records, so that the loss of one is
// detected and repaired in the same way. In place of a chain hash, which would outlive a deleted secret, a batch has a
// random ID.
type fileBatch struct {
	position // zero until the batch is written
	previous position
	changes  []fileChange
	bytes    int
	err      error // the result of the write
}

// fileWriter writes one batch at a time. Changes that arrive meanwhile share the next one, and so its fsync.
type fileWriter struct {
	writeMu     sync.Mutex   // guards the cache and the outcome of batches; taken after Journal.writeMu
	cache       []*fileBatch // the latest acknowledged batches, within the limits of a recordCache
	cachedBytes int

	mu   sync.Mutex
	next *fileBatch // the batch that still accepts changes, or nil
}

// enqueue adds a change to the next batch, and returns that.
func (w *fileWriter) enqueue(c fileChange) *fileBatch {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.next == nil || w.next.bytes+len(c.content) > chunkBytes { // Several uploads in one call could time out.
		w.next = &fileBatch{}
	}
	w.next.changes = append(w.next.changes, c)
	w.next.bytes += len(c.content)
	return w.next
}

// seal closes a batch to further changes, and gives it the position after previous.
func (w *fileWriter) seal(b *fileBatch, previous position) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.next == b {
		w.next = nil
	}
	b.previous = previous
	b.position = position{previous.seq + 1, chainHash(rand.Text())}
}

func (w *fileWriter) remember(b *fileBatch) {
	w.cache = append(w.cache, b)
	w.cachedBytes += b.bytes
	for len(w.cache) > maxCachedRecords || w.cachedBytes > maxCachedBytes && len(w.cache) > 1 {
		w.cachedBytes -= w.cache[0].bytes
		w.cache[0] = nil
		w.cache = w.cache[1:]
	}
}

// changeFile returns when the change is durable.
func (j *Journal) changeFile(ctx context.Context, c fileChange) error {
	t, err := j.currentTerm(ctx)
	if err != nil {
		return err
	}
	b := j.files.enqueue(c)
	j.files.writeMu.Lock()
	defer j.files.writeMu.Unlock()
	if b.seq == 0 { // This caller writes for all in the batch, so its cancellation must not apply.
		j.files.seal(b, t.filesTail)
		b.err = j.commitFileBatch(context.WithoutCancel(ctx), t, b)
	}
	return b.err
}

// commitFileBatch stores and acknowledges a batch. The caller holds files.writeMu.
func (j *Journal) commitFileBatch(ctx context.Context, t *term, b *fileBatch) error {
	err := j.storeFileBatch(ctx, t, b)
	if journal.CodeOf(err) == journal.ErrBehind {
		if err = j.repairFiles(ctx, t); err == nil {
			err = j.storeFileBatch(ctx, t, b)
		}
	}
	if err == nil {
		err = j.acknowledge(watermark{files: b.previous}, watermark{files: b.position})
	}
	switch {
	case err == nil:
		t.filesTail = b.position
		j.files.remember(b)
	case journal.CodeOf(err) != journal.ErrFull: // A full Redis has stored nothing. Otherwise the outcome is unknown.
		j.endTerm(t)
	}
	return err
}

// fileBatchScript applies a batch of changes, and adds its ID to a stream of the latest IDs. A file with a TTL is not
// indexed. A removal also leaves a tombstone if the ACL forbids HDEL, which makes pcall return a table.
// KEYS: meta, file index, batch IDs, then each file.
// ARGV: holder, previous ID, number, ID, IDs to keep, then the operation, name, content and TTL in ms of each file.
// Returns: ok; deposed HOLDER; sequence.
//
// A retry only writes to meta, for the sake of WAIT. The first batch deletes the IDs of a journal that was cleared.
var fileBatchScript = redis.NewScript(`
local m = redis.call('HMGET', KEYS[1], 'holder', 'file_batch_id')
if m[1] ~= ARGV[1] then return {'deposed', m[1] or 'nobody'} end
if m[2] ~= ARGV[4] then
  if (m[2] or '') ~= ARGV[2] then return {'sequence'} end
  for i = 1, #KEYS - 3 do
    local key, op, name, content, ttl = KEYS[3 + i], unpack(ARGV, 2 + 4 * i, 5 + 4 * i)
    if op ~= 'put' then
      redis.call('DEL', key)
      if op == 'tombstone' or redis.call('HGET', KEYS[2], name) and type(redis.pcall('HDEL', KEYS[2], name)) ~= 'number' then
        redis.call('HSET', KEYS[2], name, '')
      end
    elseif ttl ~= '0' then
      redis.call('SET', key, content, 'PX', ttl)
    else
      redis.call('SET', key, content)
      redis.call('HSET', KEYS[2], name, '1')
    end
  end
  if not m[2] then redis.call('DEL', KEYS[3]) end
  redis.call('XADD', KEYS[3], 'MAXLEN', '~', ARGV[5], ARGV[3] .. '-0', 'id', ARGV[4])
end
redis.call('HSET', KEYS[1], 'file_batch', ARGV[3], 'file_batch_id', ARGV[4])
return {'ok'}
`)

// storeFileBatch writes a batch durably. It returns ErrBehind if the previous batch is not the last one in Redis.
func (j *Journal) storeFileBatch(ctx context.Context, t *term, b *fileBatch) error {
	keys := []string{j.keys.meta, j.keys.files, j.keys.fileBatches}
	args := []any{t.holder, string(b.previous.chain), formatSeq(b.seq), string(b.chain), maxCachedRecords}
	for _, c := range b.changes {
		keys = append(keys, j.keys.file+c.name)
		args = append(args, c.op, c.name, c.content, c.ttl.Milliseconds())
	}
	reply, err := j.evalWithRetry(ctx, t, j.evalDurably, fileBatchScript, keys, args...)
	if err == nil && reply[0] == "sequence" {
		return j.behindOnFiles(b.previous)
	}
	return err
}

// hasFileBatch reports whether Redis has applied the batch at p. It assumes so if that batch's ID was trimmed.
func (j *Journal) hasFileBatch(ctx context.Context, p position, m metadata) (bool, error) {
	if p.seq == 0 || p.seq >= m.files.seq {
		return p.seq == 0 || p == m.files, nil
	}
	node, err := j.node(ctx)
	if err != nil {
		return false, err
	}
	found, err := node.XRange(ctx, j.keys.fileBatches, streamID(p.seq), streamID(p.seq)).Result()
	return err == nil && (len(found) == 0 || found[0].Values["id"] == string(p.chain)), err
}
