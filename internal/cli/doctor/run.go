package doctor

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	apiclient "github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
)

// stepTimeout bounds each step of a run. Changes of the MIG mode take the longest.
const stepTimeout = 3 * time.Minute

// errQueued skips a step, which must neither wait for other tasks nor preempt them.
var errQueued = errors.New("its task cannot start now")

// probeError is a failure that a probe detected. It names no user or host, so it may be exported.
type probeError struct{ error }

// Run tests the free GPUs with ordinary tasks.
type Run struct {
	API  *apiclient.Client
	Spec apitype.TaskSpec // the caller's shell, and the command of the checkpoint helper

	free   []apitype.GPU
	all    []apitype.GPU
	probes []*probe // of the current step
}

// probe is a task that runs protocol.KernelFlag.
type probe struct {
	apitype.Task
	result protocol.KernelResult
	lines  *bufio.Scanner
}

// AddRun adds the steps of doctor --run.
func (r *Report) AddRun(ctx context.Context, x Run) error {
	self, err := x.API.Whoami(ctx)
	if err != nil {
		return err
	}
	if strings.HasPrefix(self.Hardware, "fake") {
		r.add("run", "run", warn("the server has fake GPUs, so a run proves nothing"))
		return nil
	}
	failed := r.Failed
	r.add("run", "run-fractions", x.step(ctx, x.fractions)) // The whole GPUs of the next step switch MIG off again.
	r.add("run", "run-kernel", x.step(ctx, x.kernels))
	r.add("run", "run-fence", x.step(ctx, x.fence))
	r.add("run", "run-park", x.step(ctx, x.park))
	r.add("run", "run-model", x.model(ctx))
	if r.Failed > failed {
		r.Verdict = "tasks do not work as they should here; attach the file of --report to a bug report"
	}
	return ctx.Err()
}

// step runs one check with a deadline, and ends its tasks.
func (x *Run) step(ctx context.Context, check func(context.Context) (Result, error)) Result {
	defer x.cancelProbes(context.WithoutCancel(ctx))
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	result, err := warn("not tested: no GPU is free"), x.listGPUs(ctx)
	if err == nil && len(x.free) > 0 {
		result, err = check(ctx)
	}
	switch found, public := errors.AsType[probeError](err); {
	case errors.Is(err, errQueued):
		return warn("not tested: %s", err)
	case public:
		result = fail(Limits, "%s", found)
	case err != nil:
		return fail(Limits, "%s", err)
	}
	result.Public = true
	return result
}

func (x *Run) listGPUs(ctx context.Context) error {
	x.all, x.free = nil, nil
	for g, err := range x.API.GPUs(ctx, apiclient.GPUQuery{}) {
		if err != nil {
			return err
		}
		x.all = append(x.all, g)
		if g.Health == "ok" && g.Milli == 0 {
			x.free = append(x.free, g)
		}
	}
	return nil
}

// cancelProbes cancels the step's probes and waits until their GPUs are free. If that fails, their time limit ends
// them.
func (x *Run) cancelProbes(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, p := range x.probes {
		_, _ = x.API.Cancel(ctx, p.ID)
	}
	for _, p := range x.probes {
		_ = x.awaitFreed(ctx, p)
	}
	x.probes = nil
}

func (x *Run) awaitFreed(ctx context.Context, p *probe) error {
	held := func(g apitype.GPU) bool {
		return slices.ContainsFunc(g.Holders, func(h apitype.Holding) bool { return h.Task == p.ID })
	}
	return x.await(ctx, p, func() bool { return p.Terminal() && x.listGPUs(ctx) == nil && !slices.ContainsFunc(x.all, held) })
}

// await polls a probe's task until a condition holds.
func (x *Run) await(ctx context.Context, p *probe, done func() bool) error {
	for ; ; time.Sleep(50 * time.Millisecond) {
		t, err := x.API.Task(ctx, p.ID)
		if err != nil {
			return fmt.Errorf("task %d is still %s (%s): %w", p.ID, p.State, p.Reason.Message, err)
		}
		p.Task = t
		if done() {
			return nil
		}
	}
}

// start submits a probe for a GPU like g, and waits for its first kernel. wrapper goes before its command.
func (x *Run) start(ctx context.Context, g apitype.GPU, gpus string, trialMiB int64, wrapper ...string) (*probe, error) {
	spec := x.Spec
	spec.Name, spec.Priority = "doctor", "low"
	spec.OnIdle, spec.MaxRuntime = "keep", stepTimeout.String()
	spec.Pool, spec.GPUs = g.Pool, gpus+":"+g.Model
	spec.Command = slices.Concat(wrapper, spec.Command, []string{protocol.KernelFlag, fmt.Sprint(trialMiB)})
	t, err := x.API.Submit(ctx, spec, "")
	if err != nil {
		return nil, err
	}
	p := &probe{Task: t}
	x.probes = append(x.probes, p)
	if t.State == "queued" {
		return nil, fmt.Errorf("%w: %s", errQueued, t.Reason.Message)
	}
	output, err := x.API.Logs(ctx, t.ID, apiclient.LogQuery{Follow: true}) // The end of the step closes it.
	if err != nil {
		return nil, err
	}
	p.lines = bufio.NewScanner(output)
	err = p.read()
	return p, err
}

// read waits for the result of a probe's next kernel.
func (p *probe) read() error {
	for p.lines.Scan() {
		switch {
		case json.Unmarshal(p.lines.Bytes(), &p.result) != nil: // It is a warning of gpupool or of the driver.
		case p.result.Error != "":
			return probeError{fmt.Errorf("task %d: %s", p.ID, p.result.Error)}
		default:
			return nil
		}
	}
	return probeError{fmt.Errorf("task %d ended or timed out without a result: see gpupool show %[1]d and gpupool logs %[1]d", p.ID)}
}

// rerun has a probe run its kernel again, on the memory that it has kept.
func (x *Run) rerun(ctx context.Context, p *probe) error {
	if err := x.API.Signal(ctx, p.ID, "USR1"); err != nil {
		return err
	}
	if err := p.read(); err != nil || p.result.Runs > 1 {
		return err
	}
	return probeError{fmt.Errorf("task %d was restarted, and lost its GPU memory: see gpupool show %[1]d", p.ID)}
}

// kernels holds all free GPUs at once, so that each gets a probe.
func (x *Run) kernels(ctx context.Context) (Result, error) {
	var failed error
	for _, g := range x.free {
		_, err := x.start(ctx, g, "1", 0)
		failed = cmp.Or(failed, err)
	}
	return ok("a kernel computed the right result on %d of %d GPUs, each with the granted UUID", len(x.free), len(x.all)), failed
}

func (x *Run) fence(ctx context.Context) (Result, error) {
	if len(x.all) == 1 {
		return skip("there is no other GPU to hide"), nil
	}
	_, err := x.start(ctx, x.free[0], "1", 0, "env", "-u", "CUDA_VISIBLE_DEVICES")
	if found, is := errors.AsType[probeError](err); is {
		return fail(Limits, "without CUDA_VISIBLE_DEVICES, %s; fencing needs process.fence and a server that runs as root", found), nil
	}
	return ok("a task without CUDA_VISIBLE_DEVICES sees only its own GPU"), err
}

func (x *Run) fractions(ctx context.Context) (Result, error) {
	if slices.ContainsFunc(x.all, func(g apitype.GPU) bool { return g.Milli > 0 && g.Milli < 1000 }) {
		return warn("not tested: a fraction would be placed beside a running task"), nil
	}
	g := x.free[0]
	p, err := x.start(ctx, g, "1/4", g.MemoryMiB*2/3)
	if err != nil {
		return Result{}, err
	}
	if !p.result.Capped && p.Enforcement != "soft" && len(g.Capabilities.MIGInstances) == 0 { // A fixed instance may be larger.
		return fail(Limits, "a quarter of a GPU allocated two thirds of its memory, although its isolation is %s", p.Enforcement), nil
	}
	neighbour, err := x.start(ctx, g, "1/4", 0)
	if err != nil {
		return Result{}, err
	}
	_, err = x.API.Cancel(ctx, neighbour.ID)
	return ok("a quarter of a GPU has %d SMs and %s isolation, and survives its neighbour's cancellation", p.result.SMs, p.Enforcement),
		cmp.Or(err, x.awaitFreed(ctx, neighbour), x.rerun(ctx, p))
}

func (x *Run) park(ctx context.Context) (Result, error) {
	if can := x.free[0].Capabilities.Checkpoint; !can.Available {
		return skip("%s", can.Why), nil
	}
	p, err := x.start(ctx, x.free[0], "1", 0)
	if err != nil {
		return Result{}, err
	}
	// Until the server has measured the task, it reserves host memory for a full GPU.
	if err := x.await(ctx, p, func() bool { return p.Usage != nil && p.Usage.MemoryMiB > 0 || p.RunSeconds > 30 || p.Terminal() }); err != nil {
		return Result{}, err
	}
	parking, err := x.transition(ctx, p, "park", "parked")
	if err != nil {
		return Result{}, err
	}
	waking, err := x.transition(ctx, p, "wake", "running")
	return ok("%d MiB are intact after parking in %.1f s and waking in %.1f s (assumed: %.1f s each)",
		protocol.KernelMiB, parking, waking, elastic.ParkPrice(protocol.KernelMiB).Resume.Seconds()), cmp.Or(err, x.rerun(ctx, p))
}

// transition parks or wakes a probe, and returns the seconds that it took.
func (x *Run) transition(ctx context.Context, p *probe, action, state string) (float64, error) {
	began := time.Now()
	if _, err := x.API.Act(ctx, p.ID, action); err != nil {
		return 0, err
	}
	err := x.await(ctx, p, func() bool { // After a failed transition, the task keeps running or is restarted.
		if p.State == "running" {
			return len(p.Members) > 0 && p.Members[0].Phase == "running"
		}
		return p.State == state || p.Terminal()
	})
	if err == nil && p.State != state {
		err = fmt.Errorf("task %d did not %s: %s", p.ID, action, p.Reason.Message)
	}
	return time.Since(began).Seconds(), err
}
