package redis

import (
	"bytes"
	"crypto/sha256"
)

// chainHash is the hash of a record and all records before it. Two logs with the same hash at a sequence number are
// identical up to there. The hash of an empty log is "".
type chainHash string

// chainBytes is long enough to detect faults. The chain is not a defence against attackers.
const chainBytes = 16

func (c chainHash) next(record []byte) chainHash {
	h := sha256.New()
	h.Write([]byte(c))
	h.Write(record)
	return chainHash(h.Sum(nil)[:chainBytes])
}

// position identifies a record and its history.
type position struct {
	seq   uint64
	chain chainHash
}

// Size limits of a recordCache.
const (
	maxCachedRecords = 20_000
	maxCachedBytes   = 32 << 20
)

// recordCache holds the latest records that this server has read or written, so that it can restore them if Redis loses
// them in a failover.
type recordCache struct {
	start   position // the position just before the first cached record
	records []cachedRecord
	bytes   int
}

type cachedRecord struct {
	chain chainHash
	data  []byte
}

// end returns the position of the last record.
func (rc *recordCache) end() position {
	if n := len(rc.records); n > 0 {
		return position{rc.start.seq + uint64(n), rc.records[n-1].chain}
	}
	return rc.start
}

// reset empties the cache. The next record must follow p.
func (rc *recordCache) reset(p position) { *rc = recordCache{start: p} }

// push appends the next record, and evicts the oldest ones beyond the size limits.
func (rc *recordCache) push(c chainHash, data []byte) {
	rc.records = append(rc.records, cachedRecord{c, bytes.Clone(data)})
	rc.bytes += len(data)
	for len(rc.records) > maxCachedRecords || rc.bytes > maxCachedBytes && len(rc.records) > 1 {
		rc.start = position{rc.start.seq + 1, rc.records[0].chain}
		rc.bytes -= len(rc.records[0].data)
		rc.records[0] = cachedRecord{}
		rc.records = rc.records[1:]
	}
}

// hashAt returns the chain hash at seq, if the cache covers it.
func (rc *recordCache) hashAt(seq uint64) (chainHash, bool) {
	switch {
	case seq == rc.start.seq:
		return rc.start.chain, true
	case seq < rc.start.seq || seq > rc.end().seq:
		return "", false
	}
	return rc.records[seq-rc.start.seq-1].chain, true
}

// after returns the records that follow p. It returns false if p is not covered, or has a different hash.
func (rc *recordCache) after(p position) ([]cachedRecord, bool) {
	if c, known := rc.hashAt(p.seq); !known || c != p.chain {
		return nil, false
	}
	return rc.records[p.seq-rc.start.seq:], true
}
