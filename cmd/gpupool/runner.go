package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/podman"
	"github.com/gpupool/gpupool/internal/site/runner/process"
	"github.com/gpupool/gpupool/internal/site/shim"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// openRunner returns the configured runner. All runners share one state directory, so that running tasks survive a
// change of server.runner.
func openRunner(ctx context.Context, c config.Config, log *slog.Logger) (local.Runner, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("cannot find the gpupool executable, which tasks need as their shim: %w", err)
	}
	root := c.DataPath("run")
	o := process.Options{
		ShimCommand: []string{exe, shimCommand},
		Log:         log,
		WorkDirRoot: c.Process.WorkDir,
		Secrets:     access.Secrets(c),
		Dirs:        c.Tasks.Dirs,
		Grace:       time.Duration(c.Allocation.Grace),
	}
	configureGPUs(ctx, &o, exe, c)
	if o.Users, o.DefaultUser, err = resolveUsers(c.Process); err != nil {
		return nil, err
	}
	if os.Geteuid() == 0 && o.DefaultUser == nil && c.Server.Runner != "podman" {
		log.Warn("tasks of tenants without a user of their own run as root, and can read what is on this machine: " +
			"set process.default_user, or server.runner: podman")
	}
	processes, err := process.New(root, o)
	if err != nil || c.Server.Runner == "process" {
		return processOnly{processes}, err
	}
	p := c.Podman
	return podman.New(processes, root, podman.Options{
		Command:      p.Command,
		Image:        p.Image,
		RequireImage: c.Server.Runner == "podman",
		Images:       p.Images,
		Pull:         p.Pull,
		Volumes:      p.Volumes,
		Network:      p.Network,
		Networks:     p.Networks,
		Pids:         p.Pids,
		ShmMiB:       int64(p.Shm),
		Root:         nvidiaRoot(),
		User: func(tenant string) *work.User {
			if u := o.UserOf(tenant); u != nil {
				return &u.User
			}
			return nil
		},
	}), nil
}

// configureGPUs sets how tasks see their GPUs, whether they are fenced (denied access to other GPUs), and how they are
// parked (suspended, with their GPU memory moved to host memory). The driver must be open.
func configureGPUs(ctx context.Context, o *process.Options, exe string, c config.Config) {
	o.UseDeviceUUIDs = c.Process.VisibleDevices == "uuids"
	// The GPUs are fake if that was configured, or if the NVIDIA driver was not used and so stored no state.
	if c.Server.Fake != "" || !hasDriverState(nvidiaDir(c)) {
		o.CheckpointCommand = c.Elastic.Checkpoint
		o.UseDeviceUUIDs = o.UseDeviceUUIDs || kernelModuleLoaded("") // The index of a fake GPU would select a real one.
		return
	}
	if c.Process.Fence && c.Server.Runner != "podman" {
		o.Fence = &process.Fence{Root: nvidiaRoot()}
	}
	o.CheckpointCommand, o.NoSuspendReason = probeCheckpoint(ctx, exe, c)
	if o.NoSuspendReason != "" {
		o.Log.Warn("tasks cannot be parked on this machine", "why", o.NoSuspendReason)
	}
}

// sharedHome configures pods to run as local users, in their shared home directories.
func sharedHome(c config.Config) (*kubernetes.SharedHome, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("kubernetes.shared_home needs a server that is root, which alone can identify local callers: " +
			"run it as root, or remove the setting")
	}
	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("cannot find the gpupool executable, which tasks need on each node: %w", err)
	}
	o := process.Options{Secrets: access.Secrets(c), Dirs: c.Tasks.Dirs}
	o.Users, o.DefaultUser, err = resolveUsers(c.Process)
	// Pack serializes a task's spec on the server, and Launcher reads it in the pod.
	return &kubernetes.SharedHome{Launcher: []string{exe, shimCommand, shim.HomeCommand}, Pack: o.EncodeSharedHomeEntry}, err
}

// resolveUsers resolves the configured Unix users, so that a mistake fails at start-up instead of in a task.
func resolveUsers(c config.Process) (byTenant map[string]people.Account, fallback *people.Account, err error) {
	if os.Geteuid() != 0 && (len(c.Users) > 0 || c.DefaultUser != "") {
		return nil, nil, errors.New("process.users and process.default_user need a server that is root: run it as root, or leave them out")
	}
	byTenant = map[string]people.Account{}
	for tenant, text := range c.Users {
		if byTenant[tenant], err = people.Parse(text); err != nil {
			return nil, nil, fmt.Errorf("process.users.%s: %w", tenant, err)
		}
	}
	if c.DefaultUser != "" {
		u, err := people.Parse(c.DefaultUser)
		if err != nil {
			return nil, nil, fmt.Errorf("process.default_user: %w", err)
		}
		fallback = &u
	}
	return byTenant, fallback, nil
}

// tenantUsers returns a function that gives a tenant's default Unix user, or nil for the server's own.
func tenantUsers(c config.Process) (func(tenant string) *work.User, error) {
	byTenant, fallback, err := resolveUsers(c)
	return func(tenant string) *work.User {
		if u := (process.Options{Users: byTenant, DefaultUser: fallback}).UserOf(tenant); u != nil {
			return &u.User
		}
		return nil
	}, err
}

// processOnly is a process runner that rejects tasks that require a container.
type processOnly struct{ *process.Runner }

// Start implements runner.Runner.
func (o processOnly) Start(ctx context.Context, s runner.Spec) error {
	if err := o.ValidateContainer(s.Container); err != nil {
		// Launch it with a RejectReason, so that it exits at once with the error in its log.
		return o.StartIn(ctx, s, protocol.Container{RejectReason: err.Error()})
	}
	return o.Runner.Start(ctx, s)
}

// ValidateContainer implements local.Runner.
func (processOnly) ValidateContainer(c work.Container) error {
	if c.Image != "" || len(c.Volumes) > 0 || c.Network != "" {
		return errors.New("this server runs tasks as processes (server.runner: process): leave the image, volumes and network out")
	}
	return nil
}
