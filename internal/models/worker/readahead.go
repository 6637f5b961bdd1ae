package worker

import (
	"io"
	"os"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/people"
)

// readAhead returns the size of the weights that an engine's command names. If they fit in cacheMiB, it reads them into
// the page cache. On a network file system, reading them takes most of the start time.
func readAhead(e protocol.Engine, cacheMiB int64) (mib int64) {
	user, env, err := resolveUser(e)
	if err != nil {
		return 0
	}
	people.As(user, func() error { //nolint:errcheck // The engine's start reports it.
		kind, _ := engine.Find(e.Kind) // The start reports an unknown one.
		files, bytes := engine.Weights(kind.Unwrap(e.Command, append(env, e.Env...))), int64(0)
		for _, name := range files {
			if info, err := os.Stat(name); err == nil {
				bytes += info.Size()
			}
		}
		mib = bytes >> 20
		if mib > cacheMiB { // The first file would be evicted before the last is read.
			return nil
		}
		for _, name := range files {
			if f, err := os.Open(name); err == nil {
				io.Copy(io.Discard, f) //nolint:errcheck // the engine reports unreadable files
				f.Close()              //nolint:errcheck // only read
			}
		}
		return nil
	})
	return mib
}
