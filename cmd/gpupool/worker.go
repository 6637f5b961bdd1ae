package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/worker"
	"github.com/gpupool/gpupool/internal/server/config"
	modelserving "github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
	"github.com/gpupool/gpupool/internal/site/kubernetes/relay"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// workerMain runs a model worker, the task that holds GPUs and runs inference engines on them. It returns the exit
// code.
func workerMain(args []string) int {
	exe, err := os.Executable()
	if err != nil {
		fmt.Fprintln(os.Stderr, "cannot find this program's own file, which it runs to call the GPU driver:", err)
		return 1
	}
	if slices.Equal(args, []string{installFlag}) {
		if err := installWorker(exe); err != nil {
			fmt.Fprintln(os.Stderr, "cannot copy gpupool into the worker's pod:", err)
			return 1
		}
		return 0
	}
	if dir := os.Getenv(kubernetes.ScratchVariable); dir != "" {
		adaptToPod(dir)
	}
	if request := os.Getenv(kubernetes.InspectVariable); request != "" {
		return inspect.Main(strings.NewReader(request))
	}
	var channel runner.Channel
	if err := prepareWorkerPod(&channel); err != nil {
		fmt.Fprintln(os.Stderr, "cannot listen for the server:", err)
		return 1
	}
	monitor := nvidia.NewMemoryMonitor(worker.Self(nvmlCommand))
	return worker.Main(args, worker.Tools{
		Reports:    io.MultiWriter(&channel, os.Stdout),
		Checkpoint: worker.Self(checkpointCommand),
		Devices: func(ctx context.Context, ids []string) (devices []worker.Device, err error) {
			found, err := monitor.Memory(ctx, ids)
			for _, d := range found {
				devices = append(devices, worker.Device(d))
			}
			return devices, err
		},
	})
}

// adaptToPod completes the environment for an image that runs under any UID, or with a read-only root file system.
//
//nolint:errcheck // Setenv fails only for a malformed name.
func adaptToPod(scratch string) {
	const writable = 2 // W_OK
	home := os.Getenv("HOME")
	if syscall.Access(home, writable) != nil && syscall.Access(home+"/.cache/huggingface", writable) != nil {
		os.Setenv("HOME", scratch)
	}
	if syscall.Access(os.TempDir(), writable) != nil {
		os.Setenv("TMPDIR", scratch)
	}
	// PyTorch calls getpass.getuser, which fails for a UID that /etc/passwd lacks unless this is set.
	os.Setenv("USER", cmp.Or(os.Getenv("USER"), "gpupool"))
	// GKE mounts the driver here, and does not run ldconfig.
	os.Setenv("LD_LIBRARY_PATH", strings.TrimPrefix(os.Getenv("LD_LIBRARY_PATH")+":/usr/local/nvidia/lib64", ":"))
}

// installFlag makes the worker command copy gpupool into the pod and exit. The init container of a worker's pod uses
// it.
const installFlag = "--install"

// podWorkers configures the pods of model workers.
func podWorkers(k config.Kubernetes) (w kubernetes.WorkerOptions, err error) {
	exe, err := os.Executable()
	if err != nil {
		return w, err
	}
	w.BinaryDir = filepath.Dir(modelserving.ContainerLoader)
	w.Tenant = modelserving.WorkerTenant
	w.Command = []string{exe, workerCommand}
	if k.PodTemplate != "" {
		if w.Template, err = kubernetes.ReadPodTemplate(k.PodTemplate); err != nil {
			return w, err
		}
	}
	if os.Getenv("GPUPOOL_WEBHOOK_PORT") == "" { // The server runs outside the cluster: only its pod sets this.
		return w, nil
	}
	_, command, err := modelserving.MountProgram(exe)
	if err != nil {
		return w, fmt.Errorf("cannot find the files that workers need to run gpupool: %w", err)
	}
	// An engine's image need not contain gpupool: an init container copies it into BinaryDir, and the worker runs that
	// copy.
	w.InstallCommand = []string{exe, workerCommand, installFlag}
	w.RunCommand = append(command, workerCommand) //nolint:gocritic // command is not used again.
	w.ServerPod, err = os.Hostname()
	return w, err
}

// installWorker copies this program, with its loader and C library, to where an engine's image can run it.
func installWorker(exe string) error {
	files, _, err := modelserving.MountProgram(exe)
	for _, f := range files {
		err = errors.Join(err, copyExecutable(f.Source, f.Target))
	}
	return err
}

func copyExecutable(source, target string) error {
	from, err := os.Open(source)
	if err != nil {
		return err
	}
	defer from.Close()
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil { //nolint:gosec // the engine's image may have any user
		return err
	}
	to, err := os.OpenFile(target, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o755) //nolint:gosec // as above
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, to.Close())
}

// prepareWorkerPod starts the TCP relay through which the server reaches a worker in a pod, and replaces standard input
// with the input that the relay receives. It does nothing if no relay is configured.
func prepareWorkerPod(channel *runner.Channel) error {
	hash, port := os.Getenv(relay.TokenHashEnv), relay.Port
	if hash == "" {
		hash, port = os.Getenv(relay.HostTokenHashEnv), 0
	}
	if hash == "" {
		return nil
	}
	l, err := net.ListenTCP("tcp", &net.TCPAddr{Port: port})
	if err != nil {
		return err
	}
	stdin, input, err := os.Pipe()
	if err != nil {
		return err
	}
	if port == 0 {
		go io.Copy(input, os.Stdin) //nolint:errcheck // The server uses it if it cannot reach the relay.
		_, chosen, _ := net.SplitHostPort(l.Addr().String())
		_ = errors.Join(os.WriteFile(relay.PortFile, []byte(chosen), 0o600), os.Chmod(relay.PortFile, 0o644)) //nolint:gosec // It is no secret.
	}
	os.Stdin = stdin
	go relay.Serve(l, hash, input, channel)
	return nil
}
