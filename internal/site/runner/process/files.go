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

// OutputFiles implements runner.LogReader. It streams a tar archive of the files that a task's member has written to
// its default working directory. A child process builds the archive, with the permissions of the directory's owner.
func (r *Runner) OutputFiles(ctx context.Context, id runner.ID) (io.ReadCloser, error) {
	dir := r.workDirOf(id)
	info, err := os.Lstat(dir)
	if errors.Is(err, fs.ErrNotExist) { // A member that runs as the server's user works inside its state directory.
		dir = r.dir(id).Path(protocol.DirWork)
		info, err = os.Lstat(dir)
	}
	if err != nil {
		return nil, err
	}

	transfer := protocol.Transfer{Dir: dir}
	if st, ok := info.Sys().(*syscall.Stat_t); ok && int(st.Uid) != os.Geteuid() {
		transfer.User = &people.Account{}
		transfer.User.UID, transfer.User.GID = st.Uid, st.Gid
	}

	// Leave out the uploaded files that the task has not changed. A file counts as output if its mtime is after the
	// start of the first attempt (ModTimeCutoff), or its ctime is after the latest creation of the working directory
	// (UnpackedAt). Attempts are numbered by Epoch and share the directory, so walk from this one back to the first.
	for attempt := id; attempt.Epoch > 0; attempt.Epoch-- {
		if info, err := os.Stat(r.dir(attempt).Path(protocol.FileStarted)); err == nil {
			transfer.ModTimeCutoff = info.ModTime() // An earlier attempt overwrites this.
		}
		if info, err := os.Stat(r.dir(attempt).Path(protocol.FileWorkDirCreated)); err == nil && transfer.UnpackedAt.IsZero() {
			transfer.UnpackedAt = info.ModTime()
		}
	}

	ctx, stop := context.WithCancel(ctx)
	reader, writer := io.Pipe()
	go func() {
		writer.CloseWithError(transfer.Run(ctx, r.opts.ShimCommand, protocol.PackCommand, nil, writer))
	}()
	return cancelOnClose{reader, stop}, nil
}

// cancelOnClose is a pipe whose writer is cancelled when the reader is closed.
type cancelOnClose struct {
	*io.PipeReader
	stop context.CancelFunc
}

// Close implements io.Closer.
func (c cancelOnClose) Close() error {
	c.stop()
	return c.PipeReader.Close()
}
