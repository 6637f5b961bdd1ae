package doctor

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	apiclient "github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
)

// stepTimeout bounds each step of a run. Changes of the MIG mode take the longest.
const stepTimeout = 3 * time.Minute

// probeName is the name of every probe's task.
const probeName = "doctor"

// errQueued means that a probe task could not start immediately. Its step is then reported as not tested, because
// doctor must neither wait for other tasks nor preempt them.
var errQueued = errors.New("its task cannot start now")

// errNoFreeGPU ends a step in the same way, before it has submitted anything.
var errNoFreeGPU = errors.New("no GPU is free")

// probeError is a failure that a probe detected. Its text contains no user or host name, so Report.Export may include
// it.
type probeError struct{ error }

// SmokeTest implements doctor --run: it tests the free GPUs by submitting ordinary tasks.
type SmokeTest struct {
	API  *apiclient.Client
	Spec apitype.TaskSpec // template for probes: the caller's shell and the CUDA helper's command

	FreeRAM func() (mib int64, err error) // what a process of this machine may still use

	// These are optional, and for a caller that runs a server of its own.
	NoFenceReason string            // why the server cannot fence tasks; a probe without a fence would open every GPU
	ModelTimeout  time.Duration     // for all stages of the model's step; default 10 minutes
	Progress      func(step string) // called before each step, and each stage of the model's

	report   *Report
	freeGPUs []apitype.GPU
	allGPUs  []apitype.GPU
	probes   []*probe // of the current step
	stage    string   // what the current step is doing

	modelsAtStart apitype.ModelList // to tell which models get requests during the run
}

// probe is a test task that runs a CUDA kernel (see protocol.KernelFlag) and prints each result as a line of JSON.
type probe struct {
	apitype.Task
	result protocol.KernelResult
	lines  *bufio.Scanner
}

// AddSmokeTest runs the steps of doctor --run and adds their results to the report. That is complete after an error too.
func (r *Report) AddSmokeTest(ctx context.Context, x SmokeTest) error {
	self, err := x.API.Whoami(ctx)
	if err != nil {
		r.AddUnreachableServer(err)
		return err
	}
	if strings.HasPrefix(self.Hardware, "fake") {
		r.add("run", "run", warn("the server has fake GPUs, so a run proves nothing"))
		r.Verdict += "; no step ran"
		return nil
	}
	x.report = r
	x.modelsAtStart, _ = x.API.ModelList(ctx) // On error, the models' step fails too.
	x.awaitEmptyWorkers(ctx)
	failedBefore, firstStep := r.Failed, len(r.Results)
	onProbes := func(check func(context.Context) (Result, error)) func(context.Context) Result {
		return func(ctx context.Context) Result { return x.step(ctx, check) }
	}
	for _, step := range []struct {
		name string
		run  func(context.Context) Result
	}{
		// Fractions are checked first, because they may turn MIG on. The next step takes whole GPUs, which turns it off.
		{"run-fractions", onProbes(x.checkFractions)},
		{"run-kernel", onProbes(x.checkKernels)},
		{"run-fence", onProbes(x.checkFence)},
		{"run-park", onProbes(x.checkParking)},
		{"run-model", x.checkModelSleep},
	} {
		result := interrupted()
		if ctx.Err() == nil {
			x.progress(step.name)
			result = step.run(ctx)
		}
		if ctx.Err() != nil && result.Level == Fail { // The interruption is the cause, not the machine.
			result = interrupted()
		}
		r.add("run", step.name, result)
	}
	if r.Failed > failedBefore {
		r.Verdict = "tasks do not work as they should here; attach the file of --report to a bug report"
	}
	r.Verdict += "; " + describeCoverage(r.Results[firstStep:])
	return ctx.Err()
}

// AddUnreachableServer records that no step of doctor --run could be tried.
func (r *Report) AddUnreachableServer(err error) {
	result := notTested("the steps need a running server: %s", brief(err))
	result.ExportedText = "not tested: no server is running, or it refused the caller"
	r.add("run", "run", result)
	r.Verdict += "; no step ran"
}

func (s *SmokeTest) progress(step string) {
	if s.Progress != nil {
		s.Progress(step)
	}
}

func interrupted() Result {
	r := notTested("the run was interrupted")
	r.SafeToExport = true
	return r
}

// failed is the result for an error whose text may name a user, a host or a model.
func failed(stage string, err error) Result {
	r := fail(Degraded, "%s", err)
	r.ExportedText = stage + " failed: " + ErrorKind(err.Error())
	return r
}

// step runs one check with a deadline, and ends its tasks.
// The check's Result counts only if its error is nil, so a check may return its success message together with an error.
func (s *SmokeTest) step(ctx context.Context, check func(context.Context) (Result, error)) Result {
	defer s.cancelProbes(context.WithoutCancel(ctx))
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	var result Result
	s.stage = "running its task"
	err := s.listGPUs(ctx)
	if err == nil {
		result, err = check(ctx)
	}
	switch probeErr, isProbeErr := errors.AsType[probeError](err); {
	case errors.Is(err, errQueued): // The reason may name a tenant, so it is not exported.
		result = notTested("%s", err).withFix(s.howToFree(ctx)...)
		result.ExportedText = "not tested: " + errQueued.Error()
		return result
	case errors.Is(err, errNoFreeGPU):
		result = notTested("%s", err).withFix(s.howToFree(ctx)...)
	case isProbeErr:
		result = fail(Degraded, "%s", probeErr)
	case err != nil:
		return failed(s.stage, err)
	}
	result.SafeToExport = true // Its text names no user or host.
	return result
}

func (s *SmokeTest) listGPUs(ctx context.Context) error {
	s.allGPUs, s.freeGPUs = nil, nil
	for g, err := range s.API.GPUs(ctx, apiclient.GPUQuery{}) {
		if err != nil {
			return err
		}
		s.allGPUs = append(s.allGPUs, g)
		if g.Health == "ok" && g.Milli == 0 { // Milli is the allocated part of the GPU, from 0 to 1000.
			s.freeGPUs = append(s.freeGPUs, g)
		}
	}
	return nil
}

// cancelProbes cancels the step's probes and waits until their GPUs are free. If that fails, their time limit ends
// them.
func (s *SmokeTest) cancelProbes(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, p := range s.probes {
		_, _ = s.API.Cancel(ctx, p.ID)
	}
	for _, p := range s.probes {
		_ = s.awaitFreed(ctx, p)
	}
	s.probes = nil
}

// awaitFreed waits until a probe has ended and holds no GPU.
func (s *SmokeTest) awaitFreed(ctx context.Context, p *probe) error {
	held := func(g apitype.GPU) bool {
		return slices.ContainsFunc(g.Holders, func(h apitype.Holding) bool { return h.Task == p.ID })
	}
	return s.await(ctx, p, func() bool {
		return p.Terminal() &&
			s.listGPUs(ctx) == nil && // This refreshes s.allGPUs.
			!slices.ContainsFunc(s.allGPUs, held)
	})
}

// await polls a probe's task until a condition holds.
func (s *SmokeTest) await(ctx context.Context, p *probe, done func() bool) error {
	for ; ; time.Sleep(50 * time.Millisecond) {
		t, err := s.API.Task(ctx, p.ID)
		if err != nil {
			return fmt.Errorf("task %d is still %s (%s): %w", p.ID, p.State, p.Reason.Message, err)
		}
		p.Task = t
		if done() {
			return nil
		}
	}
}

// startProbe submits a probe for a GPU of g's pool and model, and waits for the result of its first kernel. If trialMiB
// is positive, the probe also tries to allocate that much GPU memory, to test its memory limit. wrapper is prepended to
// the command.
func (s *SmokeTest) startProbe(ctx context.Context, g apitype.GPU, gpus string, trialMiB int64, wrapper ...string) (*probe, error) {
	spec := s.Spec
	spec.Name, spec.Priority = probeName, "low"
	spec.OnIdle, spec.MaxRuntime = "keep", stepTimeout.String()
	spec.Pool, spec.GPUs = g.Pool, gpus+":"+g.Model
	spec.Command = slices.Concat(wrapper, spec.Command, []string{protocol.KernelFlag, fmt.Sprint(trialMiB)})
	t, err := s.API.Submit(ctx, spec, "")
	if err != nil {
		return nil, err
	}
	p := &probe{Task: t}
	s.probes = append(s.probes, p)
	if t.State == "queued" {
		return nil, fmt.Errorf("%w: %s", errQueued, t.Reason.Message)
	}

	output, err := s.API.Logs(ctx, t.ID, apiclient.LogQuery{Follow: true}) // Closed when the step's context ends.
	if err != nil {
		return nil, err
	}
	p.lines = bufio.NewScanner(output)
	err = p.readResult()
	return p, err
}

// readResult waits for the result of a probe's next kernel.
func (p *probe) readResult() error {
	for p.lines.Scan() {
		switch {
		case json.Unmarshal(p.lines.Bytes(), &p.result) != nil: // Skip other output, such as driver warnings.
		case p.result.Error != "":
			return probeError{fmt.Errorf("task %d: %s", p.ID, p.result.Error)}
		default:
			return nil
		}
	}
	return probeError{fmt.Errorf("task %d ended or timed out without a result: see gpupool show %[1]d and gpupool logs %[1]d", p.ID)}
}

// rerun signals a probe to run its kernel again, which verifies that its GPU memory is intact.
func (s *SmokeTest) rerun(ctx context.Context, p *probe) error {
	if err := s.API.Signal(ctx, p.ID, "USR1"); err != nil {
		return err
	}
	if err := p.readResult(); err != nil {
		return err
	}
	if p.result.Runs > 1 { // A restarted probe would count from 1 again.
		return nil
	}
	return probeError{fmt.Errorf("task %d was restarted, and lost its GPU memory: see gpupool show %[1]d", p.ID)}
}
