package redis

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/redis/go-redis/v9"
)

// Each file of journal.Files is a string at the key file:NAME. The hash "files" indexes them, with "1" for a file and
// "" for a tombstone. The scripts must work with the Redis ACL that the first release documented, which may lack HDEL.
// Each script returns {"ok"}, or {"deposed", HOLDER} if the caller does not hold the leader's lease.

// putFileScript stores a file. A file with a TTL is not added to the index.
// KEYS: metadata, file index, file.
// ARGV: lease holder, name, content, TTL in ms or 0.
var putFileScript = redis.NewScript(`
local holder = redis.call('HGET', KEYS[1], 'holder')
if holder ~= ARGV[1] then return {'deposed', holder or 'nobody'} end
if ARGV[4] ~= '0' then
  redis.call('SET', KEYS[3], ARGV[3], 'PX', ARGV[4])
else
  redis.call('SET', KEYS[3], ARGV[3])
  redis.call('HSET', KEYS[2], ARGV[2], '1')
end
return {'ok'}
`)

// removeFileScript removes a file. It leaves a tombstone on request, or if the ACL forbids HDEL.
// A forbidden HDEL makes pcall return an error table instead of a number.
// KEYS: metadata, file index, file.
// ARGV: lease holder, name, tombstone (1 or 0).
var removeFileScript = redis.NewScript(`
local holder = redis.call('HGET', KEYS[1], 'holder')
if holder ~= ARGV[1] then return {'deposed', holder or 'nobody'} end
redis.call('DEL', KEYS[3])
if ARGV[3] == '1' or redis.call('HGET', KEYS[2], ARGV[2]) and type(redis.pcall('HDEL', KEYS[2], ARGV[2])) ~= 'number' then
  redis.call('HSET', KEYS[2], ARGV[2], '')
end
return {'ok'}
`)

// clearScript removes all records and the file index, and marks an import as incomplete (stored as copy=half).
// KEYS: metadata, record stream, file index, snapshot.
// ARGV: lease holder, fencing token, format version.
var clearScript = redis.NewScript(`
local holder = redis.call('HGET', KEYS[1], 'holder')
if holder ~= ARGV[1] then return {'deposed', holder or 'nobody'} end
redis.call('DEL', KEYS[1], KEYS[2], KEYS[3], KEYS[4])
redis.call('HSET', KEYS[1], 'version', ARGV[3], 'last', '0', 'chain', '', 'acked', '0', 'token', ARGV[2], 'holder', ARGV[1], 'copy', 'half')
return {'ok'}
`)

// write runs a script durably as the leader. It passes the lease holder as the first argument.
func (j *Journal) write(ctx context.Context, s *redis.Script, keys []string, args ...any) error {
	t, err := j.currentTerm(ctx)
	if err != nil {
		return err
	}
	_, err = j.evalWithRetry(ctx, t, j.evalDurably, s, keys, append([]any{t.holder}, args...)...)
	return err
}

func (k keys) forFile(name string) []string { return []string{k.meta, k.files, k.file + name} }

// PutFile implements journal.Files.
func (j *Journal) PutFile(ctx context.Context, name string, b []byte, ttl time.Duration) error {
	return j.write(ctx, putFileScript, j.keys.forFile(name), name, b, ttl.Milliseconds())
}

// RemoveFile implements journal.Files.
func (j *Journal) RemoveFile(ctx context.Context, name string, tombstone bool) error {
	return j.write(ctx, removeFileScript, j.keys.forFile(name), name, tombstone)
}

// File implements journal.Files.
func (j *Journal) File(ctx context.Context, name string) ([]byte, error) {
	node, err := j.node(ctx)
	if err != nil {
		return nil, j.translate("read", err)
	}
	b, err := node.Get(ctx, j.keys.file+name).Bytes()
	if errors.Is(err, redis.Nil) {
		return nil, fs.ErrNotExist
	}
	return b, j.translate("read", err)
}

// ListFiles implements journal.Files. A name maps to false if it is a tombstone: the marker of a removed file.
func (j *Journal) ListFiles(ctx context.Context) (map[string]bool, error) {
	node, err := j.node(ctx)
	if err != nil {
		return nil, j.translate("read", err)
	}
	listed, err := node.HGetAll(ctx, j.keys.files).Result()
	exists := map[string]bool{}
	for name, mark := range listed { // map order is irrelevant: copies into a map
		exists[name] = mark != ""
	}
	return exists, j.translate("read", err)
}

// Clear removes all records and files, so that a backup can be imported. This server must be the leader, and no
// other can become leader until the import is complete.
func (j *Journal) Clear(ctx context.Context) error {
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	t, err := j.currentTerm(ctx)
	if err != nil {
		return err
	}
	files, err := j.ListFiles(ctx)
	for name := range files { // map order is irrelevant: all are removed
		if err == nil {
			err = j.RemoveFile(ctx, name, false)
		}
	}
	if err != nil {
		return err
	}
	m, err := j.readMetadata(ctx)
	if err != nil {
		return j.translate("read", err)
	}
	// The script always takes four keys. Without a snapshot, the bare prefix of snapshot keys is a placeholder.
	cleared := []string{j.keys.meta, j.keys.records, j.keys.files, cmp.Or(m.snapKey, j.keys.snap)}
	if err := j.write(ctx, clearScript, cleared, t.token, formatVersion); err != nil {
		return err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	t.tail = position{}
	j.watermark = position{}
	j.cache.reset(t.tail)
	return nil
}
