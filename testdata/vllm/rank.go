package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// rank is a child process with a CUDA context on one device. As in vLLM, the API server's own PID
// holds no GPU memory (v1/executor/multiproc_executor.py).
// The child is gpu-process, a helper of the NVML mock. It reads a line with the MiB to hold, and replies with a verdict
// and the device's free and total MiB.
type rank struct {
	pid               int
	requests          io.Writer
	replies           *bufio.Reader
	freeMiB, totalMiB int64 // as of the last request
}

var errRankDied = errors.New("EngineDeadError: a worker process died")

// visibleDevices returns the entries of CUDA_VISIBLE_DEVICES. In a device cgroup CUDA numbers only the GPUs that it can
// open, which the mock cannot imitate, so the entries are translated if gpupool has named a UUID for each.
func visibleDevices() []string {
	isComma := func(r rune) bool { return r == ',' }
	devices := strings.FieldsFunc(os.Getenv("CUDA_VISIBLE_DEVICES"), isComma)
	if _, set := os.LookupEnv("CUDA_VISIBLE_DEVICES"); !set { // A container has only the GPUs that NVIDIA's hook has added.
		return strings.FieldsFunc(os.Getenv("NVIDIA_VISIBLE_DEVICES"), isComma)
	}
	if uuids := strings.FieldsFunc(os.Getenv("GPUPOOL_GPU_UUIDS"), isComma); len(uuids) == len(devices) {
		return uuids
	}
	return devices
}

// startRanks starts one process for each rank on the first visible devices. If one exits, onExit is called.
func startRanks(count int64, onExit func(error)) ([]*rank, error) {
	devices := visibleDevices()
	if int64(len(devices)) < count { // config/parallel.py, __post_init__
		return nil, fmt.Errorf("ValueError: World size (%d) is larger than the number of available GPUs (%d)", count, len(devices))
	}
	program, err := gpuProcess()
	if err != nil {
		return nil, err
	}
	var ranks []*rank
	for _, device := range devices[:count] {
		cmd := exec.Command(program, device) //nolint:gosec // the mock's own program
		cmd.Stderr = os.Stderr
		if seconds := os.Getenv("STANDIN_LINGER_SECONDS"); seconds != "" {
			// A real process closes the device only with its last thread (do_exit in Linux's kernel/exit.c). This one gets
			// the end of its input late, and is out of reach of signals to the engine's group.
			cmd = exec.Command("setsid", "sh", "-c", `(cat; sleep "$2") | "$0" "$1"`, program, device, seconds) //nolint:gosec // as above
		}
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
			return nil, err
		}
		go func() { onExit(errors.Join(errRankDied, cmd.Wait())) }()
		ranks = append(ranks, &rank{pid: cmd.Process.Pid, requests: in, replies: bufio.NewReader(out)})
	}
	return ranks, nil
}

// gpuProcess finds the program that lies beside the mock's library.
func gpuProcess() (string, error) {
	for _, dir := range filepath.SplitList(os.Getenv("LD_LIBRARY_PATH")) {
		if path := filepath.Join(dir, "gpu-process"); exists(path) {
			return path, nil
		}
	}
	return "", errors.New("RuntimeError: no CUDA GPUs are available: LD_LIBRARY_PATH does not lead to the NVML mock")
}

// resize makes the process hold mib in all. If that does not fit, it keeps what it had.
func (r *rank) resize(mib int64) (fits bool, err error) {
	if _, err := fmt.Fprintln(r.requests, mib); err != nil {
		return false, err
	}
	var verdict string
	_, err = fmt.Fscanln(r.replies, &verdict, &r.freeMiB, &r.totalMiB)
	return verdict == "ok", err
}
