package serving

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// envRecorder is a runner that only notes the environment of the last start.
type envRecorder struct {
	local.Runner
	env []string
}

func (r *envRecorder) Start(_ context.Context, s runner.Spec) error {
	for _, entry := range s.Env {
		if strings.HasPrefix(entry, "HOME=") {
			r.env = append(r.env, entry)
		}
	}
	return nil
}

func TestOnlyWorkersWithoutHomeGetOne(t *testing.T) {
	dir, command := t.TempDir(), []string{"worker"}
	for _, c := range []struct {
		tenant, home string
		want         []string
	}{{WorkerTenant, "", []string{"HOME=" + dir + "/models/home"}}, {WorkerTenant, dir, nil}, {"team", "", nil}} {
		t.Setenv("HOME", c.home)
		next := &envRecorder{}
		spec := runner.Spec{Tenant: c.tenant, Command: command, User: &work.User{UID: uint32(os.Geteuid())}}
		must(t, Runner(next, Machine{DataDir: dir}, command).Start(t.Context(), spec))
		unittest.Equal(t, "environment", next.env, c.want)
	}
}
