package worker

import (
	"io"
	"os"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// weightFiles lists the weights that an engine's command names, and their size.
func weightFiles(e protocol.Engine) (files []string, mib int64) {
	files = engine.Weights(e.Command, append(os.Environ(), e.Env...))
	var bytes int64
	for _, name := range files {
		if info, err := os.Stat(name); err == nil {
			bytes += info.Size()
		}
	}
	return files, bytes >> 20
}

// readAhead brings a model's weights into the page cache. On a network file system that is most of a start.
func readAhead(e protocol.Engine, cacheMiB int64) {
	files, mib := weightFiles(e)
	if mib > cacheMiB { // the first file would be evicted before the last is read
		return
	}
	for _, name := range files {
		if f, err := os.Open(name); err == nil {
			io.Copy(io.Discard, f) //nolint:errcheck // the engine reports unreadable files
			f.Close()              //nolint:errcheck // only read
		}
	}
}
