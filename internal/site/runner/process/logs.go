package process

import (
	"context"
	"fmt"
	"io"
	"io/fs"

	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// Logs implements runner.LogReader.
func (r *Runner) Logs(ctx context.Context, id runner.ID, o runner.LogOptions) (runner.Log, error) {
	dir := r.dir(id)
	if tasklog.LastFile(string(dir)) == "" { // There is no log file.
		_, known, err := r.status(id)
		switch {
		case err != nil:
			return nil, err
		case !known && !dir.Has(protocol.FileStarted):
			return nil, fmt.Errorf("there is no output of member %s: %w", id, fs.ErrNotExist)
		}
	}
	// The reader calls the last argument of Open at the end of the log, to wait for more. io.EOF ends the stream.
	if !o.Follow {
		return tasklog.Open(ctx, string(dir), o, func(context.Context) error { return io.EOF })
	}
	return tasklog.Open(ctx, string(dir), o, r.follow(id))
}

// follow returns a function that waits until a member may have more output.
func (r *Runner) follow(id runner.ID) tasklog.WaitFunc {
	var sub *subscription
	ended := false
	return func(ctx context.Context) error {
		switch {
		case ended:
			sub.close()
			return io.EOF
		case sub == nil: // The next read finds what was written before the subscription.
			sub = subscribe(ctx, r.dir(id), protocol.OpFollow)
		default:
			if err := sub.wait(); err != nil {
				return err
			}
		}
		// If the member has ended by now, the next read finds all of its output.
		st, known, err := r.status(id)
		ended = err == nil && (!known || st.State == runner.Exited)
		return nil
	}
}
