package process

import (
	"context"

	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/shim"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// Temporary names for what has moved to site/shim and site/tasklog.
type (
	Archive   = tasklog.Archive
	Recording = tasklog.Recording
	Container = protocol.Container
)

// HomeWord has moved.
const HomeWord = shim.HomeCommand

// ShimMain has moved.
func ShimMain(args []string) int { return shim.Main(args) }

// Shutdown has moved.
func Shutdown(ctx context.Context, root string) (int, error) { return shim.Shutdown(ctx, root) }

// RemoveCgroups has moved.
func RemoveCgroups() { cgroup.RemoveCgroups() }

// OpenArchive has moved.
func OpenArchive(root string, limit int64) (*Archive, error) { return tasklog.OpenArchive(root, limit) }
