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

// socketName is where a running server hands out its journal, whose file it has locked. The socket is in
// the data directory and not in the API, so that a backup needs the same rights as reading that directory.
const socketName = "backup.sock"

// Serve answers each connection until ctx ends: it calls flush, and sends the export of j unless that is nil.
func Serve(ctx context.Context, data string, j journal.Journal, flush func()) error {
	l, err := datadir.Listen(ctx, filepath.Join(data, socketName), 0o600)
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
				if flush(); j != nil {
					_ = send(ctx, j, c) // The reader finds that the export is cut short.
				}
			}()
		}
	}()
	return nil
}

// send copies the journal before it writes, because appends wait while the journal is read.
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

// ErrNoServer says that no server listens in the data directory.
var ErrNoServer = errors.New("no server is running")

// Ask makes the running server write what it has only in memory, and returns the export of its journal. That
// is empty if the journal is shared.
func Ask(ctx context.Context, data string) ([]byte, error) {
	c, err := client.BySocket(filepath.Join(data, socketName))(ctx, "unix", "")
	if err != nil {
		return nil, ErrNoServer
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	return io.ReadAll(c)
}
