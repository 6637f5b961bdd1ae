package bolt_test

import (
	"context"
	"math/rand/v2"
	"path/filepath"
	"testing"
)

// Validation must accept every file that bbolt writes during a random workload.
func TestValidFilesAreAccepted(t *testing.T) {
	rounds := 400
	if testing.Short() {
		rounds = 40
	}
	rng := rand.New(rand.NewPCG(1, 2))
	path := filepath.Join(t.TempDir(), "journal.db")
	last := uint64(0)
	for range rounds {
		j := mustOpen(t, path)
		for range 1 + rng.IntN(12) {
			n := 1 + rng.IntN(1<<rng.IntN(9))
			appendRecords(t, j, last, n)
			last += uint64(n)
			if rng.IntN(4) == 0 {
				at := last - uint64(rng.IntN(n))
				if err := j.Snapshot(context.Background(), at, state(at)); err != nil {
					t.Fatal(err)
				}
			}
		}
		if err := j.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
