package main

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
)

// openDriver opens this machine's NVIDIA GPUs. It opens fake (emulated) GPUs instead if server.fake is set or the
// machine has no NVIDIA GPU. It also returns the driver's name and a description of the GPUs.
func openDriver(ctx context.Context, cfg config.Config, log *slog.Logger) (name string, d driver.Driver, hardware string, err error) {
	if cfg.Server.Fake == "" {
		gpus, err := nvidiaDriver(ctx, cfg, log)
		if err == nil {
			return "nvidia", gpus, "the NVIDIA GPUs of this machine", nil
		}
		if err := refuseFake(cfg, err); err != nil {
			return "", nil, "", err
		}
	}
	d, hardware, err = fakeDriver(cfg.Server.Fake, cfg.Server.Data, log)
	return "fake", d, hardware, err
}

func nvidiaDriver(ctx context.Context, cfg config.Config, log *slog.Logger) (driver.Driver, error) {
	if !nvidia.Built {
		return nil, doctor.ErrNoNVML
	}
	o, err := nvidiaOptions(ctx, cfg, log)
	if err != nil {
		return nil, err
	}
	return nvidia.New(ctx, o)
}

func nvidiaDir(cfg config.Config) string { return cfg.DataPath("nvidia") }

// nvidiaOptions configures the driver for the server and for doctor, so that both find the same
// capabilities.
func nvidiaOptions(ctx context.Context, cfg config.Config, log *slog.Logger) (nvidia.Options, error) {
	exe, err := os.Executable()
	if err != nil {
		return nvidia.Options{}, fmt.Errorf("cannot find gpupool's own executable, which it needs to start the NVML helper: %w", err)
	}
	c := cfg.NVIDIA
	_, noCheckpointReason := probeCheckpoint(ctx, exe, cfg)
	return nvidia.Options{
		Dir:                  nvidiaDir(cfg),
		Helper:               []string{exe, nvmlCommand, c.Library},
		Timeout:              time.Duration(c.Timeout),
		Root:                 nvidiaRoot(),
		Log:                  log,
		Adopt:                c.Adopt,
		Exclude:              c.Exclude,
		KeepMIG:              c.KeepMIG,
		Ignore:               c.Ignore,
		DCGM:                 c.DCGM,
		Lock:                 c.Lock,
		NoCheckpointReason:   noCheckpointReason,
		HasCheckpointCommand: len(cfg.Elastic.Checkpoint) > 0,
		MPS: nvidia.MPS{
			Off:        c.Sharing == "time-slices",
			Dir:        mpsDir(cfg.Server.Data),
			PrivateShm: cfg.Server.Runner == "podman",
		},
	}, nil
}

// nvidiaRoot returns the prefix of /proc and /dev, which only tests set.
func nvidiaRoot() string { return os.Getenv("GPUPOOL_NVIDIA_ROOT") }

// mpsDir returns the directory for the MPS pipes. A root server uses /run, because tasks that run as other users
// cannot enter the data directory.
func mpsDir(dataDir string) string {
	if os.Geteuid() != 0 {
		return "" // Use the driver's default.
	}
	if info, err := os.Stat("/run"); err != nil || !info.IsDir() {
		return ""
	}
	h := fnv.New32a()
	h.Write([]byte(dataDir))
	return fmt.Sprintf("/run/gpupool-mps/%08x", h.Sum32())
}

// defaultFake is the fake hardware of a machine without GPUs.
const defaultFake = "8xH100-80GB"

// fakeDriver returns simulated GPUs and their description. The files fake-load and fake-faults in the data
// directory control their utilisation and inject faults.
func fakeDriver(hostSpec, dataDir string, log *slog.Logger) (driver.Driver, string, error) {
	reason := "as asked by --fake"
	if hostSpec == "" {
		hostSpec = defaultFake
		reason = "as this machine has no NVIDIA GPU"
	}
	hosts, err := fake.ParseHosts(hostSpec)
	if err != nil {
		return nil, "", err
	}
	times := fake.DefaultTimes()
	times.Whole = -1 // A negative duration makes the allocation of a whole GPU instant.
	warnInvalidLoad := func(err error) { log.Warn("invalid fake-load file; keeping the previous load", "err", err) }
	d, err := fake.New(hosts, gpu.Builtin(), fake.Options{
		Times: times,
		Load:  fake.LoadFile(filepath.Join(dataDir, "fake-load"), warnInvalidLoad),
	})
	if err != nil {
		return nil, "", err
	}
	warnInvalidFault := func(err error) { log.Warn("invalid line in the fake-faults file", "err", err) }
	return fake.WithFaultFile(d, filepath.Join(dataDir, "fake-faults"), warnInvalidFault),
		fmt.Sprintf("fake GPUs (%s), %s: processes are real, GPUs are not", hostSpec, reason), nil
}

// probeTimeout bounds the probe of the driver library.
const probeTimeout = 20 * time.Second

// probeCheckpoint returns the command that moves the GPU memory of a parked (suspended) task to host memory. If that is
// not possible, it returns the reason, and tasks on real GPUs cannot be parked: a process that is merely stopped would
// keep its GPU memory. The probe runs in a helper process, because the server never loads the driver library itself.
func probeCheckpoint(ctx context.Context, exe string, c config.Config) (command []string, unavailableReason string) {
	if configured := c.Elastic.Checkpoint; len(configured) > 0 {
		if _, err := exec.LookPath(configured[0]); err != nil {
			return nil, "elastic.gpu_checkpoint cannot be run: " + err.Error()
		}
		return configured, ""
	}
	if c.Server.Fake != "" {
		return nil, ""
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	probe := exec.CommandContext(ctx, exe, checkpointCommand, "--probe")
	probe.WaitDelay = time.Second
	out, err := probe.CombinedOutput()
	if err != nil {
		firstLine, _, _ := strings.Cut(strings.TrimSpace(strings.ToValidUTF8(string(out), "?")), "\n")
		return nil, cmp.Or(firstLine, "the probe of libcuda.so.1 failed: "+err.Error())
	}
	return []string{exe, checkpointCommand}, ""
}
