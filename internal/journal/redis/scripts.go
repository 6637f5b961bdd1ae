package redis

import "github.com/redis/go-redis/v9"

// These Lua scripts make the journal's writes. Redis runs each atomically, so its checks still hold when it writes.
// Most begin by comparing the caller with the stored holder, the last server to acquire the leader's lease, and return
// "deposed" if they differ. A chain hash ("chain") covers a record and all records before it.
//
// The outcome "sequence" means that the write does not fit the stored log, and "parts" that the chunk count is wrong.
//
// The scripts share these keys, all in one slot:
//
//	meta   hash: version, last and chain (of the newest record), acked (the last acknowledged
//	       record), snap, snap_chain, snap_key, snap_parts, snap_sum, token (the newest
//	       fencing token), holder (TOKEN:SERVER), site, copy ("half" during an import), file_batch and
//	       file_batch_id (of the newest fileBatch), primary (see primaryID)
//	facts  stream: a record has the id SEQ-0 and the fields d (bytes), c (chain), t (token)
//	lease  string with an expiry: SERVER TOKEN URL
//	standby string with an expiry: a SERVER that is waiting for the lease
//	snap:* hashes with the numbered chunks of a snapshot; snap_key is the committed one
//
// Each script returns a list whose first element is the outcome. In the scripts, m[i] is the i-th field that the
// opening HMGET names, or false if that field is not set.

// primaryID defines a Lua function that identifies the Redis primary, or returns "" if the ACL forbids INFO. A replica
// gets a new replication ID when it is promoted. meta names the last primary on which the holder has found all its
// writes, or none after the holder has resigned.
const primaryID = `
local function primaryID()
  local info = redis.pcall('INFO', 'replication')
  return type(info) == 'string' and string.match(info, 'master_replid:(%x+)') or ''
end`

// acquireScript takes the lease unless another server holds it.
// KEYS: meta, lease, standby. ARGV: server, TTL in ms, URL, site, version, whether to yield to the last leader (1 or 0).
// Returns: ok TOKEN; yield; held PTTL LEASE; site SITE; version VERSION; half (an import is incomplete).
//
// The checks reject, in this order: another format version, a lease that another server holds, an incomplete import,
// a journal whose tasks run at another site (host or cluster), and a primary that the last leader has not seen. The
// script then initializes the journal if it is new, increments the fencing token and sets the lease.
var acquireScript = redis.NewScript(primaryID + `
local m = redis.call('HMGET', KEYS[1], 'version', 'site', 'copy', 'primary', 'holder')
if m[1] and m[1] ~= ARGV[5] then return {'version', m[1]} end
local lease = redis.call('GET', KEYS[2])
local foreign = m[2] and m[2] ~= '' and ARGV[4] ~= '' and m[2] ~= ARGV[4]
if lease and string.sub(lease, 1, #ARGV[1]) ~= ARGV[1] then
  if not foreign and redis.call('PTTL', KEYS[3]) < ARGV[2] / 2 then redis.pcall('SET', KEYS[3], ARGV[1], 'PX', ARGV[2]) end
  return {'held', tostring(redis.call('PTTL', KEYS[2])), lease}
end
if m[3] == 'half' then return {'half'} end
if foreign then return {'site', m[2]} end
local primary = primaryID()
if ARGV[6] == '1' and m[4] and m[4] ~= '' and m[4] ~= primary and string.sub(m[5] or '', -#ARGV[1]) ~= ARGV[1] then return {'yield'} end
if not m[1] then redis.call('HSET', KEYS[1], 'version', ARGV[5], 'last', '0', 'chain', '', 'acked', '0') end
if ARGV[4] ~= '' then redis.call('HSET', KEYS[1], 'site', ARGV[4]) end
local token = string.format('%d', redis.call('HINCRBY', KEYS[1], 'token', 1))
redis.call('HSET', KEYS[1], 'holder', token .. ':' .. ARGV[1], 'primary', primary)
redis.call('SET', KEYS[2], ARGV[1] .. ' ' .. token .. ' ' .. ARGV[3], 'PX', ARGV[2])
redis.call('DEL', KEYS[3])
return {'ok', token}
`)

// renewScript extends the lease if the caller was the last to acquire it.
// KEYS: meta, lease. ARGV: holder, lease value, TTL in ms, the last acknowledged record and file batch.
// Returns: ok; sequence (renewed, but acknowledged writes are missing); deposed HOLDER.
var renewScript = redis.NewScript(primaryID + `
local m = redis.call('HMGET', KEYS[1], 'holder', 'acked', 'last', 'file_batch', 'primary')
if m[1] ~= ARGV[1] then return {'deposed', m[1] or 'nobody'} end
redis.call('SET', KEYS[2], ARGV[2], 'PX', ARGV[3])
if tonumber(ARGV[4]) > tonumber(m[3]) or tonumber(ARGV[5]) > tonumber(m[4] or '0') then return {'sequence'} end
if tonumber(ARGV[4]) > tonumber(m[2] or '0') then redis.call('HSET', KEYS[1], 'acked', ARGV[4]) end
local primary = primaryID()
if m[5] ~= primary then redis.call('HSET', KEYS[1], 'primary', primary) end
return {'ok'}
`)

// resignScript deletes the lease if the caller still holds it. The caller gives up its head start unless writes are
// missing, in which case it gets one even on this primary.
// KEYS: meta, lease. ARGV: holder, the last record and file batch that the caller could restore.
var resignScript = redis.NewScript(`
local m = redis.call('HMGET', KEYS[1], 'holder', 'last', 'file_batch')
if m[1] ~= ARGV[1] then return {'deposed'} end
redis.call('DEL', KEYS[2])
local missing = tonumber(ARGV[2]) > tonumber(m[2]) or tonumber(ARGV[3]) > tonumber(m[3] or '0')
redis.call('HSET', KEYS[1], 'primary', missing and 'earlier' or '')
return {'ok'}
`)

// appendScript appends records. It is idempotent, so it can be retried after a lost reply. With no records it still
// writes to meta, because a following WAIT covers only the writes of its own connection.
// KEYS: meta, facts. ARGV: holder, token, the expected last record, its chain hash, the new chain hash, then the
// hash and data of each record.
// Returns: ok LAST; deposed HOLDER; sequence LAST.
//
// In the script, n is the number of records, and now is the sequence number of the last one. If the log already ends
// with them, the call is a retry and appends nothing. acked advances only to the record before the batch, because the
// batch itself has not been acknowledged yet.
var appendScript = redis.NewScript(`
local m = redis.call('HMGET', KEYS[1], 'holder', 'last', 'chain')
if m[1] ~= ARGV[1] then return {'deposed', m[1] or 'nobody'} end
local last, expected, n = tonumber(m[2]), tonumber(ARGV[3]), (#ARGV - 5) / 2
if last == expected + n and m[3] == ARGV[5] then
  redis.call('HSET', KEYS[1], 'acked', ARGV[3]) -- WAIT promises only what its own connection wrote
  return {'ok', m[2]}
end
if last ~= expected or m[3] ~= ARGV[4] then return {'sequence', m[2]} end
for i = 1, n do
  redis.call('XADD', KEYS[2], string.format('%d-0', last + i), 'd', ARGV[5 + 2 * i], 'c', ARGV[4 + 2 * i], 't', ARGV[2])
end
local now = string.format('%d', last + n)
redis.call('HSET', KEYS[1], 'last', now, 'chain', ARGV[5], 'acked', ARGV[3])
return {'ok', now}
`)

// putChunkScript stores one chunk of an uncommitted snapshot. A delayed duplicate is harmless: chunks are numbered, and
// a committed snapshot is not modified.
// KEYS: meta, chunks. ARGV: holder, chunk number, data, TTL in seconds.
// Returns: ok; deposed HOLDER.
var putChunkScript = redis.NewScript(`
local m = redis.call('HMGET', KEYS[1], 'holder', 'snap_key')
if m[1] ~= ARGV[1] then return {'deposed', m[1] or 'nobody'} end
if m[2] == KEYS[2] then return {'ok'} end
redis.call('HSET', KEYS[2], ARGV[2], ARGV[3])
redis.call('EXPIRE', KEYS[2], ARGV[4])
return {'ok'}
`)

// commitSnapshotScript commits an uploaded snapshot and trims the records that it covers. The previous snapshot expires
// after a minute, so that its readers can finish.
// KEYS: meta, facts, new chunks, old chunks. ARGV: holder, seq, chunk count, checksum.
// Returns: ok; deposed HOLDER; sequence SNAP LAST; parts FOUND; missing.
//
// In the script, was is the sequence number of the previous snapshot. The chain hash at seq comes from the previous
// snapshot, from meta, or from field c of the stream entry (e[2][4]).
var commitSnapshotScript = redis.NewScript(`
local m = redis.call('HMGET', KEYS[1], 'holder', 'last', 'chain', 'snap', 'snap_chain', 'snap_key')
if m[1] ~= ARGV[1] then return {'deposed', m[1] or 'nobody'} end
local seq, last, was = tonumber(ARGV[2]), tonumber(m[2]), tonumber(m[4] or '0')
if seq > last or seq < was then return {'sequence', m[4] or '0', m[2]} end
local found = redis.call('HLEN', KEYS[3])
if found ~= tonumber(ARGV[3]) then return {'parts', tostring(found)} end
local chain = m[3]
if seq == was then
  chain = m[5] or ''
elseif seq < last then
  local id = ARGV[2] .. '-0'
  local e = redis.call('XRANGE', KEYS[2], id, id)[1]
  if not e then return {'missing'} end
  chain = e[2][4]
end
redis.call('PERSIST', KEYS[3])
redis.call('HSET', KEYS[1], 'snap', ARGV[2], 'snap_chain', chain, 'snap_key', KEYS[3], 'snap_parts', ARGV[3], 'snap_sum', ARGV[4])
redis.call('XTRIM', KEYS[2], 'MINID', string.format('%d-0', seq + 1))
if KEYS[4] ~= KEYS[3] and KEYS[4] == m[6] then redis.call('EXPIRE', KEYS[4], 60) end
return {'ok'}
`)

// restoreScript initializes an empty journal from an uploaded snapshot.
// KEYS: meta, chunks. ARGV: holder, seq, chunk count, checksum, chain hash.
// Returns: ok; deposed HOLDER; sequence LAST; parts FOUND.
//
// If the journal already has this seq and chain hash, the call is a retry and changes nothing.
var restoreScript = redis.NewScript(`
local m = redis.call('HMGET', KEYS[1], 'holder', 'last', 'snap_key', 'chain')
if m[1] ~= ARGV[1] then return {'deposed', m[1] or 'nobody'} end
if m[4] == ARGV[5] and m[2] == ARGV[2] then return {'ok'} end
if m[2] ~= '0' or m[3] then return {'sequence', m[2]} end
local found = redis.call('HLEN', KEYS[2])
if found ~= tonumber(ARGV[3]) then return {'parts', tostring(found)} end
redis.call('PERSIST', KEYS[2])
redis.call('HSET', KEYS[1], 'last', ARGV[2], 'chain', ARGV[5], 'acked', ARGV[2], 'snap', ARGV[2], 'snap_chain', ARGV[5], 'snap_key', KEYS[2], 'snap_parts', ARGV[3], 'snap_sum', ARGV[4])
return {'ok'}
`)

// markImportScript sets or clears the mark of an incomplete import.
// KEYS: meta. ARGV: holder, "half" or "".
// Returns: ok; deposed HOLDER.
var markImportScript = redis.NewScript(`
local holder = redis.call('HGET', KEYS[1], 'holder')
if holder ~= ARGV[1] then return {'deposed', holder or 'nobody'} end
redis.call('HSET', KEYS[1], 'copy', ARGV[2])
return {'ok'}
`)

// adoptScript assigns the journal to another site (the host or cluster that runs its tasks), unless there is a leader.
// KEYS: meta, lease. ARGV: site, version.
// Returns: ok PREVIOUS; held LEASE; version VERSION.
var adoptScript = redis.NewScript(`
local m = redis.call('HMGET', KEYS[1], 'version', 'site')
if not m[1] or m[1] ~= ARGV[2] then return {'version', m[1] or 'none'} end
local lease = redis.call('GET', KEYS[2])
if lease then return {'held', lease} end
redis.call('HSET', KEYS[1], 'site', ARGV[1])
return {'ok', m[2] or ''}
`)
