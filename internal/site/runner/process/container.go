package process

import (
	"context"
	"os"
	"path/filepath"

	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// StartIn is Start for a member that runs in a container.
func (r *Runner) StartIn(ctx context.Context, s runner.Spec, c protocol.Container) error {
	return r.start(ctx, s, &c)
}

// PIDFile is where the pid of a container's init is to be written.
func (r *Runner) PIDFile(id runner.ID) string {
	return protocol.DirOf(r.root, id).Path(protocol.FileInit)
}

// killContainer ends what a killed shim left of a container.
func (r *Runner) killContainer(f protocol.Dir, c *protocol.Container) {
	// The program that runs it dies with the shim, so nothing is made any more.
	if out, err := protocol.RunBounded(c.Remove); err != nil {
		r.o.Log.Warn("a container cannot be removed", "member", filepath.Base(string(f)), "err", err, "said", out)
	}
	os.Remove(c.CDI) //nolint:errcheck // Forget tries again
}
