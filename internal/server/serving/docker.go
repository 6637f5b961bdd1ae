package serving

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A worker removes its engines' containers. If it is killed, they belong to Docker's daemon and keep their GPUs, so
// the server removes them before it reports the worker's exit.

// StartsContainer reports whether a model's engines are started through a container client on the server's machine.
// That takes rights which are as good as root's.
func (s *Serving) StartsContainer(spec apitype.ModelSpec) bool {
	return !s.Remote && (engine.FindContainer(spec.Command) != nil || spec.Image != "" && s.Machine.ImagesUseDocker)
}

// workerName is the value of proc.WorkerVariable. It tells the servers of one machine apart.
func (m Machine) workerName(id runner.ID) string {
	return id.String() + "-" + catalog.Digest(m.DataDir)
}

// containersFile exists once a model has had a container. Without it the server never calls Docker.
func (m Machine) containersFile() string { return filepath.Join(m.DataDir, "models-use-containers") }

func (m Machine) noteContainers() {
	if m.DataDir != "" {
		os.WriteFile(m.containersFile(), nil, 0o600) //nolint:errcheck // The model's own record then fails too.
	}
}

// Wait implements runner.Runner.
func (r workerRunner) Wait(ctx context.Context, id runner.ID) (runner.Status, error) {
	status, err := r.Runner.Wait(ctx, id)
	if err == nil && os.Remove(r.machine.workerFile(id)) == nil {
		r.machine.removeContainers(ctx, r.machine.workerName(id))
	}
	return status, err
}

// workerFile exists while a member that is a worker may have containers.
func (m Machine) workerFile(id runner.ID) string {
	return filepath.Join(m.DataDir, "run", id.String(), "model-worker")
}

// removeContainers ignores errors: a container that remains shows as a process that holds its GPU.
func (m Machine) removeContainers(ctx context.Context, worker string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	if _, err := os.Stat(m.containersFile()); err == nil {
		ids, _ := exec.CommandContext(ctx, "docker", "ps", "-aq", "--filter", "label="+proc.WorkerVariable+"="+worker).Output()
		for id := range strings.FieldsSeq(string(ids)) {
			exec.CommandContext(ctx, "docker", "rm", "--force", id).Run() //nolint:errcheck // See above.
		}
	}
	// This reaches the containers of podman, of a rootless daemon and of one that is down. They remove themselves.
	proc.Signal(syscall.SIGKILL, proc.WithEnv(proc.WorkerVariable, worker)...)
}
