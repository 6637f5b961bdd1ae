// Package cudahelper is the process "gpupool __checkpoint", which moves the GPU memory of another
// process to host memory and back. It uses the checkpoint calls of libcuda.so.1 (driver 570 and
// later), in a process of its own so that a fault in that library never ends the server.
//
// It runs as the server's user, normally root: the driver needs root, or the target's own user with
// CAP_SYS_PTRACE. One run is one step for one process (see package protocol), and package freeze
// orders the steps and rolls them back. A run costs loading the library and copying the GPU memory.
//
// It was tested against a mock that follows the driver's rules (testdata/cuda), never on a GPU.
package cudahelper

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
	"github.com/gpupool/gpupool/internal/site/hostmem"
)

// lockWait is how long a lock waits for the GPU work that was begun: an idle process has none.
const lockWait = 30 * time.Second

// refusal says why a step was not tried.
type refusal string

func (r refusal) Error() string { return string(r) }

func refuse(format string, args ...any) error { return refusal(fmt.Sprintf(format, args...)) }

// Main does one step and returns the exit code. The steps are those of NVIDIA's cuda-checkpoint: --get-state --pid N,
// which prints the state, and --action lock|checkpoint|restore|unlock --pid N, with --timeout MS for a lock and
// --device-map OLD=NEW,... for a restore. Beside them --held-mib N says how much GPU memory the process holds, where the
// caller knows it, and --probe whether this machine can do it at all.
func Main(args []string, out, errs io.Writer) int {
	c, err := parse(args)
	if err != nil {
		fmt.Fprintf(errs, "%s; this command is gpupool's own, with the arguments of NVIDIA's cuda-checkpoint\n", err)
		return protocol.ExitUsage
	}
	os.Unsetenv("CUDA_VISIBLE_DEVICES") //nolint:errcheck // cannot fail; GPUs that the server does not see would have no place in a map
	c.root = os.DirFS("/")
	said, err := c.run()
	if said != "" {
		fmt.Fprintln(out, said)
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

// command is one step.
type command struct {
	step  string
	pid   int
	wait  time.Duration // of a lock
	pairs []pair        // of a restore
	held  int64         // MiB of GPU memory; under 0 = not known
	root  fs.FS         // of the file system
}

func parse(args []string) (c command, err error) {
	f := flag.NewFlagSet("__checkpoint", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	probe := f.Bool("probe", false, "")
	state := f.Bool("get-state", false, "")
	f.StringVar(&c.step, "action", "", "")
	f.IntVar(&c.pid, "pid", 0, "")
	ms := f.Uint("timeout", uint(lockWait.Milliseconds()), "")
	devices := f.String("device-map", "", "")
	f.Int64Var(&c.held, "held-mib", -1, "")
	if err := f.Parse(args); err != nil {
		return c, err
	}
	steps := []string{protocol.Lock, protocol.Checkpoint, protocol.Restore, protocol.Unlock}
	switch {
	case f.NArg() > 0:
		return c, fmt.Errorf("%q is too much", f.Arg(0))
	case *probe && !*state && c.step == "":
		c.step = "probe"
		return c, nil
	case *state && !*probe && c.step == "":
		c.step = "get-state"
	case *probe, *state, !slices.Contains(steps, c.step):
		return c, errors.New("expected one of --probe, --get-state and --action lock, checkpoint, restore or unlock")
	}
	if c.pid <= 0 {
		return c, errors.New("expected --pid with the number of a process")
	}
	c.wait = time.Duration(*ms) * time.Millisecond
	if *devices != "" {
		c.pairs, err = parsePairs(*devices)
	}
	return c, err
}

// run does the step.
func (c command) run() (said string, err error) {
	lib, version, err := open()
	if err != nil {
		return "", err
	}
	switch c.step {
	case "probe":
		return fmt.Sprintf("GPU memory can be checkpointed: the driver serves CUDA %s", version), nil
	case "get-state":
		return lib.stateOf(c.pid)
	case protocol.Lock:
		return "", failed(c, lib.lock(int32(c.pid), &lockArgs{timeoutMS: uint32(c.wait.Milliseconds())}))
	case protocol.Checkpoint:
		if err := c.fits(lib); err != nil {
			return "", err
		}
		return "", lib.after(c, lib.checkpoint(int32(c.pid), nil))
	case protocol.Restore:
		return "", c.restore(lib, version)
	default:
		return "", failed(c, lib.unlock(int32(c.pid), nil))
	}
}

// restore needs a library that is initialised, or the driver's persistence mode.
func (c command) restore(lib *library, v cudaVersion) error {
	if len(c.pairs) > 0 && v < versionMoves {
		return refuse("process %d cannot resume on other GPUs: that needs driver 580 (CUDA %s), and this driver serves CUDA %s", c.pid, versionMoves, v)
	}
	if r := lib.start(0); r != success {
		return refuse("the GPUs cannot be reached: cuInit: %s", r)
	}
	var args *restoreArgs
	if len(c.pairs) > 0 {
		all, err := lib.devices()
		if err != nil {
			return err
		}
		c.pairs = complete(c.pairs, all)
		args = &restoreArgs{pairs: &c.pairs[0], count: uint32(len(c.pairs))}
	}
	return lib.after(c, lib.restore(int32(c.pid), args))
}

// complete gives every GPU a place in a map, as the driver wants it. One whose place is taken has
// that of whoever came there, or of whoever took that.
func complete(pairs []pair, all []uuid) []pair {
	out := slices.Clone(pairs)
	for _, u := range all {
		if slices.ContainsFunc(pairs, func(p pair) bool { return p.from == u }) {
			continue
		}
		to := u
		for range pairs {
			if i := slices.IndexFunc(pairs, func(p pair) bool { return p.to == to }); i >= 0 {
				to = pairs[i].from
			}
		}
		out = append(out, pair{u, to})
	}
	return out
}

// fits refuses what the driver could not checkpoint, or main memory not take.
func (c command) fits(lib *library) error {
	devices, err := wholeGPUs(c.root, c.pid)
	if err != nil {
		return err
	}
	held, word := c.held, ""
	if held < 0 { // the driver does not tell it of another process: no more than its GPUs have
		if held, err = lib.memoryOf(devices); err != nil {
			return err
		}
		word = "up to "
	}
	room, why, err := hostmem.Available(c.root, c.pid)
	if err != nil {
		return refusal(err.Error())
	}
	if held > room {
		return refuse("process %d holds %s%d MiB of GPU memory, which would go to host memory. %s: %d MiB too few", c.pid, word, held, why, held-room)
	}
	return nil
}

// parsePairs reads OLD=NEW,OLD=NEW.
func parsePairs(text string) (out []pair, err error) {
	for p := range strings.SplitSeq(text, ",") {
		from, to, ok := strings.Cut(p, "=")
		if !ok {
			return nil, fmt.Errorf("expected OLD=NEW in --device-map, got %q", p)
		}
		var x pair
		if x.from, err = parseUUID(from); err == nil {
			x.to, err = parseUUID(to)
		}
		if err != nil {
			return nil, err
		}
		out = append(out, x)
	}
	return out, nil
}

// wholeGPUs lists the GPUs that a process was given, and refuses one that has only parts of them; empty: not said.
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
		case value == "":
		case name == "GPUPOOL_GPU_UUIDS", name == "CUDA_VISIBLE_DEVICES" && devices == nil: // the latter may have numbers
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
