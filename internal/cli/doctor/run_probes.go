package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
)

// This file has the steps that need only the driver.

// checkKernels runs a kernel on every free GPU. The probes all stay running, so each is placed on a different GPU.
func (s *SmokeTest) checkKernels(ctx context.Context) (Result, error) {
	var firstErr error
	notStarted, started := errNoFreeGPU, 0
	for _, g := range s.freeGPUs {
		if _, err := s.startProbe(ctx, g, "1", 0); errors.Is(err, errQueued) { // An empty GPU may be kept for the models.
			notStarted = err
		} else {
			firstErr = cmp.Or(firstErr, err)
			started++
		}
	}
	if started == 0 {
		return Result{}, notStarted
	}
	// If a probe has failed, step reports firstErr and discards this message.
	return ok("a kernel computed the right result on %d of %d GPUs, each with the granted UUID", started, len(s.allGPUs)), firstErr
}

// checkFence checks that a task cannot see other GPUs by unsetting CUDA_VISIBLE_DEVICES.
func (s *SmokeTest) checkFence(ctx context.Context) (Result, error) {
	if len(s.allGPUs) == 1 {
		return skip("there is no other GPU to hide"), nil
	}
	if s.NoFenceReason != "" {
		return notTested("%s", s.NoFenceReason), nil
	}
	if len(s.freeGPUs) == 0 {
		return Result{}, errNoFreeGPU
	}
	_, err := s.startProbe(ctx, s.freeGPUs[0], "1", 0, "env", "-u", "CUDA_VISIBLE_DEVICES")
	if probeErr, isProbeErr := errors.AsType[probeError](err); isProbeErr {
		return fail(Degraded, "without CUDA_VISIBLE_DEVICES, %s; fencing needs process.fence and a server that runs as root", probeErr), nil
	}
	return ok("a task without CUDA_VISIBLE_DEVICES sees only its own GPU"), err
}

// checkFractions checks that a fractional GPU has a memory limit, and that its task survives the cancellation of a
// second fractional task.
func (s *SmokeTest) checkFractions(ctx context.Context) (Result, error) {
	if len(s.freeGPUs) == 0 {
		return Result{}, errNoFreeGPU
	}
	shared := slices.DeleteFunc(slices.Clone(s.allGPUs), func(g apitype.GPU) bool { return g.Milli == 0 || g.Milli >= 1000 })
	if len(shared) > 0 {
		return notTested("a fraction would be placed beside a running task").withFix(s.howToFreeAll(ctx, shared)...), nil
	}
	g := s.freeGPUs[0]
	p, err := s.startProbe(ctx, g, "1/4", g.MemoryMiB*2/3)
	if err != nil {
		return Result{}, err
	}
	limitExpected := p.Enforcement != "soft" && // Time-slicing enforces no limit.
		len(g.Capabilities.MIGInstances) == 0 // A static MIG instance may exceed the request.
	if limitExpected && !p.result.Capped {
		return fail(Degraded, "a quarter of a GPU allocated two thirds of its memory, although its isolation is %s", p.Enforcement), nil
	}

	neighbour, err := s.startProbe(ctx, g, "1/4", 0)
	if err != nil {
		return Result{}, err
	}
	_, err = s.API.Cancel(ctx, neighbour.ID)
	return ok("a quarter of a GPU has %d SMs and %s isolation, and survives its neighbour's cancellation", p.result.SMs, p.Enforcement),
		cmp.Or(err, s.awaitFreed(ctx, neighbour), s.rerun(ctx, p)) // Both calls run, and any error overrides the message.
}

// checkParking checks that a task's GPU memory is intact after it is parked (suspended to host memory) and woken.
func (s *SmokeTest) checkParking(ctx context.Context) (Result, error) {
	if len(s.freeGPUs) == 0 {
		return Result{}, errNoFreeGPU
	}
	if checkpoint := s.freeGPUs[0].Capabilities.Checkpoint; !checkpoint.Available {
		return skip("%s", checkpoint.Why), nil
	}
	p, err := s.startProbe(ctx, s.freeGPUs[0], "1", 0)
	if err != nil {
		return Result{}, err
	}

	// Wait for a measurement of the task's GPU memory. Without one, parking reserves host memory for a full GPU.
	doneWaiting := func() bool {
		measured := p.Usage != nil && p.Usage.MemoryMiB > 0
		return measured || p.RunSeconds > 30 || p.Terminal()
	}
	if err := s.await(ctx, p, doneWaiting); err != nil {
		return Result{}, err
	}

	beforeParking := p.Task // An attempt to park discards the measurement.
	s.stage = "parking"
	parkSeconds, err := s.transition(ctx, p, "park", "parked")
	if why := whyParkingMayFail(runtime.GOARCH, s.report.Driver); err != nil && why != "" {
		return warn("parking failed (%s): %s", ErrorKind(err.Error()), why), nil
	}
	if err != nil {
		// The probe runs on this machine, so doctor can see the RAM that it would have been parked in.
		freeMiB, ramErr := s.FreeRAM()
		if finding := describeShortRAMToPark(beforeParking, s.freeGPUs[0], freeMiB); finding != "" && ramErr == nil {
			return notTested("%s", finding), nil
		}
		return Result{}, err
	}
	s.stage = fmt.Sprintf("parking took %.1f s, and then the wake", parkSeconds)
	wakeSeconds, err := s.transition(ctx, p, "wake", "running")
	// The rerun verifies the memory. Any error overrides the message (see step).
	return ok("%d MiB are intact after parking in %.1f s and waking in %.1f s (assumed: %.1f s each)",
		protocol.KernelMiB, parkSeconds, wakeSeconds, elastic.ParkCost(protocol.KernelMiB).Resume.Seconds()), cmp.Or(err, s.rerun(ctx, p))
}

// transition parks or wakes a probe, and returns the seconds that it took.
func (s *SmokeTest) transition(ctx context.Context, p *probe, action, wantState string) (float64, error) {
	began := time.Now()
	if _, err := s.API.Act(ctx, p.ID, action); err != nil {
		return 0, err
	}
	// Wait until the task has settled, even in the wrong state: after a failed transition it keeps running or is
	// restarted. A running task has settled only if its member is running too, and is not being suspended, for example.
	err := s.await(ctx, p, func() bool {
		if p.State == "running" {
			return len(p.Members) > 0 && p.Members[0].Phase == "running"
		}
		return p.State == wantState || p.Terminal()
	})
	if err == nil && p.State != wantState {
		err = fmt.Errorf("task %d did not %s: %s", p.ID, action, p.Reason.Message)
	}
	return time.Since(began).Seconds(), err
}
