package serving

import (
	"cmp"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/podman"
)

// Paths of gpupool's own files inside a worker's container.
const (
	containerDir    = "/.gpupool"
	ContainerLoader = containerDir + "/ld.so"
)

// workerRunner starts model workers (tasks that run inference engines) on this machine. It gives them a persistent home
// directory, and mounts the gpupool binary into their containers.
type workerRunner struct {
	local.Runner
	machine       Machine
	workerCommand []string
}

// Runner wraps the runner of this machine. Tasks other than workers start unchanged.
func Runner(next local.Runner, m Machine, workerCommand []string) local.Runner {
	return workerRunner{next, m, workerCommand}
}

// Start implements runner.Runner.
func (r workerRunner) Start(ctx context.Context, s runner.Spec) error {
	if s.Tenant != WorkerTenant || !slices.Equal(s.Command, r.workerCommand) {
		return r.Runner.Start(ctx, s)
	}
	s.Env = append(slices.Clip(s.Env), proc.WorkerVariable+"="+r.machine.workerName(s.ID))
	defer os.WriteFile(r.machine.workerFile(s.ID), nil, 0o600) //nolint:errcheck // It fails only if the start has.
	containers, hasPodman := r.Runner.(*podman.Runner)
	inContainer := hasPodman && cmp.Or(s.Image, r.machine.DefaultImage) != ""
	home, managed := r.machine.home(s.User, inContainer)
	if !managed { // The worker can use its user's own home directory.
		return r.Runner.Start(ctx, s)
	}
	if err := people.MakeHome(home, r.machine.userOf(s.User)); err != nil {
		return fmt.Errorf("cannot create the home directory of its engines: %w", err)
	}
	if !inContainer {
		s.Env = append([]string{"HOME=" + home}, s.Env...)
		return r.Runner.Start(ctx, s)
	}
	mounts, command, err := MountProgram(s.Command[0])
	if err != nil {
		return fmt.Errorf("cannot mount gpupool into the container: %w", err)
	}
	s.Command = append(command, s.Command[1:]...)
	s.Env = append([]string{"HOME=" + containerDir + "/home"}, s.Env...)
	return containers.StartWith(ctx, s, append(mounts, work.Volume{Source: home, Target: containerDir + "/home"}))
}

// MountProgram returns the mounts and the command that run a host executable in any image. For a dynamically linked
// executable it also mounts the host's loader and C library, because the image's may be older or missing.
func MountProgram(path string) (mounts []work.Volume, command []string, err error) {
	f, err := elf.Open(path)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	mount := func(source, target string) {
		mounts = append(mounts, work.Volume{Source: source, Target: target, ReadOnly: true})
	}
	const program, libraries = containerDir + "/gpupool", containerDir + "/lib"
	mount(path, program)
	i := slices.IndexFunc(f.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP })
	if i < 0 { // The executable is statically linked.
		return mounts, []string{program}, nil
	}
	loader, readErr := io.ReadAll(f.Progs[i].Open())
	needed, importErr := f.ImportedLibraries()
	dir, libcErr := libcDir()
	if err := errors.Join(readErr, importErr, libcErr); err != nil {
		return nil, nil, err
	}
	mount(strings.TrimRight(string(loader), "\x00"), ContainerLoader)
	needed = append(needed, "libdl.so.2", "libm.so.6", "libpthread.so.0", "librt.so.1") // NVML needs these, of the same glibc.
	for _, name := range slices.Compact(slices.Sorted(slices.Values(needed))) {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			mount(filepath.Join(dir, name), libraries+"/"+name)
		}
	}
	return mounts, []string{ContainerLoader, "--library-path", libraries, program}, nil
}

// libcDir is the directory of the C library that this process uses.
func libcDir() (string, error) {
	mappings, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return "", err
	}
	for word := range strings.FieldsSeq(string(mappings)) {
		if name := filepath.Base(word); strings.HasPrefix(name, "libc.so") ||
			strings.HasPrefix(name, "libc-") ||
			strings.HasPrefix(name, "ld-musl") {
			return filepath.Dir(word), nil
		}
	}
	return "", errors.New("the C library was not found among the server's mappings")
}
