package backup

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/journal/portable"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// socketName is the socket on which a running server exports its journal. A backup cannot read the journal file
// directly, because the server holds its lock. The socket is in the data directory, so that a backup requires the same
// permissions as reading that directory.
const socketName = "backup.sock"

// Serve opens the backup socket, and serves it in the background until ctx ends. For each connection it calls flush,
// and then sends an export of j. If several servers share the journal, a backup reads it directly: j is then nil, and
// the export is empty.
func Serve(ctx context.Context, dataDir string, j journal.Journal, flush func()) error {
	l, err := datadir.Listen(ctx, filepath.Join(dataDir, socketName), 0o600)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = l.Close() })
	go func() {
		for ctx.Err() == nil {
			c, err := l.Accept()
			if err != nil {
				time.Sleep(100 * time.Millisecond) // The server may be out of descriptors.
				continue
			}
			go func() {
				defer c.Close()
				flush()
				if j != nil {
					_ = send(ctx, j, c) // The client detects a truncated export.
				}
			}()
		}
	}()
	return nil
}

// send exports the journal from an in-memory copy. Reading the journal blocks appends, so a slow client must not
// prolong the read.
func send(ctx context.Context, j journal.Journal, to io.Writer) error {
	copied := memory.New()
	err := j.Load(ctx, func(seq uint64, state []byte) error {
		return copied.Restore(ctx, seq, state)
	}, func(_ uint64, record []byte) error {
		_, err := copied.Append(ctx, [][]byte{record})
		return err
	})
	if err == nil {
		_, err = portable.Export(ctx, copied, to, nil)
	}
	return err
}

// ErrNoServer means that no server listens in the data directory.
var ErrNoServer = errors.New("no server is running")

// RequestExport makes the running server flush its buffered data, and returns its journal export. The export is empty
// if the journal is shared.
func RequestExport(ctx context.Context, dataDir string) ([]byte, error) {
	c, err := client.BySocket(filepath.Join(dataDir, socketName))(ctx, "unix", "")
	if err != nil {
		return nil, ErrNoServer
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	return io.ReadAll(c)
}
