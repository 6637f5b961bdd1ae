package redis_test

import (
	"testing"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/journaltest"
)

// An eviction policy may delete a snapshot's chunks before the commit, because they have a TTL until then.
func TestRestoreReportsWrongChunkCount(t *testing.T) {
	s, o := startRedis(t)
	j := lead(t, o)
	// A surplus chunk gives the same reply as a missing one, without a race against the upload.
	s.Do("HSET", "gpupool:{gpupool}:snap:"+s.Do("HGET", metaKey, "holder")+"-1", "surplus", "x")
	expectError(t, j.Restore(ctx, 41, []byte("state")), journal.ErrFailed, "was rejected")
	journaltest.Expect(t, j, journaltest.Content{})
}
