package process

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"syscall"

	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// OutputFiles implements runner.LogReader.
func (r *Runner) OutputFiles(ctx context.Context, id runner.ID) (io.ReadCloser, error) {
	dir := r.workDirOf(id)
	info, err := os.Lstat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		dir = r.dir(id).Path(protocol.DirWork)
		info, err = os.Lstat(dir)
	}
	if err != nil {
		return nil, err
	}
	c := protocol.Transfer{Dir: dir}
	if st, is := info.Sys().(*syscall.Stat_t); is && int(st.Uid) != os.Geteuid() {
		c.User = &people.Account{}
		c.User.UID, c.User.GID = st.Uid, st.Gid
	}
	for first := id; first.Epoch > 0 && first.Epoch <= id.Epoch; first.Epoch-- { // Each attempt inherits the directory.
		if info, err := os.Stat(r.dir(first).Path(protocol.FileStarted)); err == nil {
			c.Time = info.ModTime()
		}
		if info, err := os.Stat(r.dir(first).Path(protocol.FileMade)); err == nil && c.Made.IsZero() {
			c.Made = info.ModTime()
		}
	}
	ctx, stop := context.WithCancel(ctx)
	from, to := io.Pipe()
	go func() { to.CloseWithError(c.Run(ctx, r.opts.ShimCommand, protocol.PackCommand, nil, to)) }()
	return cancelOnClose{from, stop}, nil
}

// cancelOnClose is a pipe whose writer is cancelled when the reader is closed.
type cancelOnClose struct {
	*io.PipeReader
	stop context.CancelFunc
}

// Close implements io.Closer.
func (s cancelOnClose) Close() error {
	s.stop()
	return s.PipeReader.Close()
}
