// Package cudahelper is the process "gpupool __checkpoint", which moves the GPU memory of another
// process to host memory and back. It uses the checkpoint calls of libcuda.so.1 (driver 570 and
// later), in a process of its own so that a fault in that library never ends the server.
//
// It runs as the server's user, normally root: the driver needs root, or the target's own user with
// CAP_SYS_PTRACE. One run is one step for one process (see package protocol), and package freeze
// orders the steps and rolls them back. A run costs loading the library and copying the GPU memory.
// With protocol.KernelFlag it is instead an ordinary task, which tests a GPU for gpupool doctor --run.
//
// Its checkpoints were tested against a mock that follows the driver's rules (testdata/cuda), never on a GPU.
package cudahelper

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
	"github.com/gpupool/gpupool/internal/site/hostmem"
)

// defaultLockTimeout is how long the lock action waits for running CUDA kernels. An idle process has none.
const defaultLockTimeout = 30 * time.Second

// refusal is the reason that an action was not attempted.
type refusal string

func (r refusal) Error() string { return string(r) }

func refuse(format string, args ...any) error { return refusal(fmt.Sprintf(format, args...)) }

// Main runs one command of package protocol and returns the exit code. --probe checks whether this
// machine can checkpoint at all.
func Main(args []string, out, errs io.Writer) int {
	return runIn(os.DirFS("/"), args, out, errs)
}

// runIn is Main with the file system from which /proc and /sys are read.
func runIn(root fs.FS, args []string, out, errs io.Writer) int {
	if len(args) == 2 && args[0] == protocol.KernelFlag {
		// The self-test first tries to allocate trialMiB, to test a memory cap. A non-number gives 0, which skips that.
		trialMiB, _ := strconv.ParseUint(args[1], 10, 32)
		// The self-test runs until it is killed, so runKernels returns only with an error.
		_ = json.NewEncoder(out).Encode(protocol.KernelResult{Error: runKernels(trialMiB, out).Error()})
		return protocol.ExitFailed
	}
	c, err := parse(args)
	if err != nil {
		fmt.Fprintf(errs, "%s; this is an internal command, with the arguments of NVIDIA's cuda-checkpoint\n", err)
		return protocol.ExitUsage
	}
	os.Unsetenv("CUDA_VISIBLE_DEVICES") //nolint:errcheck // It cannot fail. A device map must name every GPU.
	c.root = root
	output, err := c.run()
	if output != "" {
		fmt.Fprintln(out, output)
	}
	if err == nil {
		return 0
	}
	fmt.Fprintln(errs, err)
	if _, refused := errors.AsType[refusal](err); refused {
		return protocol.ExitRefused
	}
	return protocol.ExitFailed
}

// command is a parsed command line.
type command struct {
	action      string
	pid         int
	lockTimeout time.Duration // for the lock action
	pairs       []gpuPair     // --device-map, for the restore action
	root        fs.FS         // the file system that holds /proc and /sys
}

func parse(args []string) (c command, err error) {
	f := flag.NewFlagSet("__checkpoint", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	probe := f.Bool("probe", false, "")
	state := f.Bool("get-state", false, "")
	f.StringVar(&c.action, "action", "", "")
	f.IntVar(&c.pid, "pid", 0, "")
	ms := f.Uint("timeout", uint(defaultLockTimeout.Milliseconds()), "")
	devices := f.String("device-map", "", "")
	if err := f.Parse(args); err != nil {
		return c, err
	}
	steps := []string{protocol.Lock, protocol.Checkpoint, protocol.Restore, protocol.Unlock}
	switch {
	case f.NArg() > 0:
		return c, fmt.Errorf("unexpected argument %q", f.Arg(0))
	case *probe && !*state && c.action == "":
		c.action = "probe"
		return c, nil
	case *state && !*probe && c.action == "":
		c.action = "get-state"
	case *probe, *state, !slices.Contains(steps, c.action):
		return c, errors.New("expected one of --probe, --get-state and --action lock, checkpoint, restore or unlock")
	}
	if c.pid <= 0 {
		return c, errors.New("expected --pid with a process ID")
	}
	c.lockTimeout = time.Duration(*ms) * time.Millisecond
	if *devices != "" {
		c.pairs, err = parsePairs(*devices)
	}
	return c, err
}

// run performs the action, and returns what to print.
func (c command) run() (output string, err error) {
	lib, version, err := open()
	if err != nil {
		return "", err
	}
	switch c.action {
	case "probe":
		return fmt.Sprintf("GPU memory can be checkpointed: the driver serves CUDA %s", version), nil
	case "get-state":
		return lib.stateOf(c.pid)
	case protocol.Lock:
		return "", actionError(c, lib.Lock(int32(c.pid), &lockArgs{timeoutMS: uint32(c.lockTimeout.Milliseconds())}))
	case protocol.Checkpoint:
		if err := c.checkFits(lib); err != nil {
			return "", err
		}
		return "", lib.copyError(c, lib.Checkpoint(int32(c.pid), nil))
	case protocol.Restore:
		return "", c.restore(lib, version)
	default: // protocol.Unlock
		return "", actionError(c, lib.Unlock(int32(c.pid), nil))
	}
}

// restore moves the process's memory back to its GPUs. It initializes CUDA first, because otherwise the driver needs
// persistence mode.
func (c command) restore(lib *library, v cudaVersion) error {
	if len(c.pairs) > 0 && v < versionDeviceMap {
		return refuse("process %d cannot resume on other GPUs: that needs driver 580 (CUDA %s), and this driver serves CUDA %s",
			c.pid, versionDeviceMap, v)
	}
	if r := lib.Init(0); r != success {
		return refuse("the GPUs cannot be reached: cuInit: %s", r)
	}
	var args *restoreArgs
	if len(c.pairs) > 0 {
		all, err := lib.devices()
		if err != nil {
			return err
		}
		c.pairs = completeDeviceMap(c.pairs, all)
		args = &restoreArgs{pairs: &c.pairs[0], count: uint32(len(c.pairs))}
	}
	return lib.copyError(c, lib.Restore(int32(c.pid), args))
}

// completeDeviceMap extends pairs to a permutation of all GPUs, which the driver requires. An unmentioned GPU maps to
// itself. A GPU that is only a target maps to the start of the chain that leads to it: A=B,B=C is completed by C=A.
func completeDeviceMap(pairs []gpuPair, all []uuid) []gpuPair {
	out := slices.Clone(pairs)
	for _, u := range all {
		if slices.ContainsFunc(pairs, func(p gpuPair) bool { return p.from == u }) {
			continue
		}
		to := u
		for range pairs { // Follow the chain backwards. It has at most len(pairs) links.
			if i := slices.IndexFunc(pairs, func(p gpuPair) bool { return p.to == to }); i >= 0 {
				to = pairs[i].from
			}
		}
		out = append(out, gpuPair{u, to})
	}
	return out
}

// checkFits refuses a process that the driver cannot checkpoint, or whose GPU memory does not fit
// into host memory.
func (c command) checkFits(lib *library) error {
	devices, err := wholeGPUs(c.root, c.pid)
	if err != nil {
		return err
	}
	held, isExact := usedMemory(c.pid, devices)
	if held < 0 { // Assume that its GPUs are full.
		if held, err = lib.memoryOf(devices); err != nil {
			return err
		}
	}
	qualifier := ""
	if !isExact {
		qualifier = "up to "
	}
	available, limitDetail, err := hostmem.Available(c.root, c.pid)
	if err != nil {
		return refusal(err.Error())
	}
	if held > available {
		return refuse("process %d holds %s%d MiB of GPU memory, which would go to host memory. %s: %d MiB too few",
			c.pid, qualifier, held, limitDetail, held-available)
	}
	return nil
}

// parsePairs parses OLD=NEW,OLD=NEW.
func parsePairs(text string) (out []gpuPair, err error) {
	for p := range strings.SplitSeq(text, ",") {
		from, to, ok := strings.Cut(p, "=")
		if !ok {
			return nil, fmt.Errorf("expected OLD=NEW in --device-map, got %q", p)
		}
		var x gpuPair
		x.from, err = parseUUID(from)
		if err == nil {
			x.to, err = parseUUID(to)
		}
		if err != nil {
			return nil, err
		}
		out = append(out, x)
	}
	return out, nil
}

// wholeGPUs lists the GPUs in a process's environment, which may name none. It refuses a process
// that uses MPS or a MIG instance.
func wholeGPUs(root fs.FS, pid int) (devices []string, err error) {
	b, err := fs.ReadFile(root, fmt.Sprintf("proc/%d/environ", pid))
	if err != nil {
		return nil, refuse("the environment of process %d cannot be read: %s", pid, err)
	}
	for kv := range bytes.SplitSeq(b, []byte{0}) {
		name, value, _ := strings.Cut(string(kv), "=")
		switch {
		case name == "CUDA_MPS_PIPE_DIRECTORY":
			return nil, refuse("process %d shares its GPU through MPS: the driver checkpoints only processes that have whole GPUs", pid)
		case value == "": // An empty variable names no GPUs.
		case name == "GPUPOOL_GPU_UUIDS", name == "CUDA_VISIBLE_DEVICES" && devices == nil:
			// Prefer the UUIDs; CUDA_VISIBLE_DEVICES may hold indexes.
			devices = strings.Split(value, ",")
		}
	}
	for _, d := range devices {
		if strings.HasPrefix(d, "MIG-") {
			return nil, refuse("process %d has the MIG instance %s: the driver checkpoints only processes that have whole GPUs", pid, d)
		}
	}
	return devices, nil
}
