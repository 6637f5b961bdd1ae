package redis

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/redis/go-redis/v9"
)

// Each file of journal.Files is a string at the key file:NAME. The hash "files" indexes them, with "1" for a file and
// "" for a tombstone. The scripts must work with the Redis ACL that the first release documented, which may lack HDEL.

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

// PutFile implements journal.Files.
func (j *Journal) PutFile(ctx context.Context, name string, b []byte, ttl time.Duration) error {
	return j.changeFile(ctx, fileChange{op: "put", name: name, content: bytes.Clone(b), ttl: ttl})
}

// RemoveFile implements journal.Files.
func (j *Journal) RemoveFile(ctx context.Context, name string, tombstone bool) error {
	if tombstone {
		return j.changeFile(ctx, fileChange{op: "tombstone", name: name})
	}
	return j.changeFile(ctx, fileChange{op: "remove", name: name})
}

// File implements journal.Files.
func (j *Journal) File(ctx context.Context, name string) ([]byte, error) {
	if err := j.repairIfBehind(ctx); err != nil {
		return nil, err
	}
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
	if err := j.repairIfBehind(ctx); err != nil {
		return nil, err
	}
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
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	j.files.writeMu.Lock()
	defer j.files.writeMu.Unlock()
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
	t.filesTail = position{}
	j.files.cache, j.files.cachedBytes = nil, 0
	j.watermark = watermark{}
	j.cache.reset(t.tail)
	return nil
}
