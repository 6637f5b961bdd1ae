package server

import (
	"log/slog"
	"math"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
)

// diskLeast is what must be free on the disk of the data folder for new tasks. Those that run go on
// without it: the journal has room of its own.
const diskLeast = 64 << 20

// diskRetry is when those who are refused for it may try again.
const diskRetry = 30 * time.Second

// freeOn is the bytes that are free on the disk of a folder; of one that does not say, all there can be.
func freeOn(folder string) int64 {
	var disk unix.Statfs_t
	if err := unix.Statfs(folder, &disk); err != nil {
		return math.MaxInt64
	}
	return int64(disk.Bavail) * int64(disk.Bsize) //nolint:unconvert // of other types elsewhere
}

// roomFor returns who refuses new tasks while the disk is nearly full.
func roomFor(data string, sent secrets.Store, log *slog.Logger) func() error {
	var full atomic.Bool
	return func() error {
		free := freeOn(data)
		if free < diskLeast { // folders that were sent for tasks that never came may have filled it
			sent.DropUploads(nil) //nolint:errcheck // the next one tries again
			free = freeOn(data)
		}
		now := free < diskLeast
		if full.Swap(now) != now {
			log.Warn("disk pressure on the data directory changed: new tasks are rejected while the disk is nearly full", "free", work.FormatMiB(free>>20), "nearly_full", now, "folder", data)
		}
		if !now {
			return nil
		}
		err := work.Errorf(work.CodeBusy, "the disk of the server's data directory is nearly full (%s free): new tasks are rejected until space is freed, and running ones continue; an admin can check with df -h %s", work.FormatMiB(free>>20), data)
		err.Retry = diskRetry
		return err
	}
}
