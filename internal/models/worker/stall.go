package worker

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/proc"
)

const (
	// busyStallFactor multiplies DefaultStallTimeout for an engine that is using the CPU. CPU use proves nothing either
	// way: a deadlocked collective spins, but so does a long prefill or the rendering of an image.
	busyStallFactor = 5

	// minBusyCPUShare is the share of a core above which an engine counts as using the CPU. Health checks use less.
	minBusyCPUShare = 0.02
)

// activity is a sample of what an engine is doing.
type activity struct {
	waitSinceOutput   time.Duration // protocol.Engine.WaitSinceOutput when the sample was taken
	progress          float64       // changes as the engine processes tokens
	hasProgressMetric bool
	cpu               time.Duration
	knowsCPU          bool
}

// stallWatch follows an engine through one period without output. Its clock is protocol.Engine.WaitSinceOutput, so its
// times are durations. For example, a progressAt of 20 s means that the engine's metrics last moved when requests had
// waited 20 s for output.
type stallWatch struct {
	probedAt                time.Duration
	last                    activity
	progressAt, cpuActiveAt time.Duration // when its metrics last moved, and when it last used the CPU
}

// observe adds a sample and reports whether the engine is stuck. With a timeout, the engine is stuck once its metrics
// have not moved for that long. With a timeout of 0, it is stuck in either of two cases:
//   - It has shown neither progress nor CPU use for DefaultStallTimeout. Unknown CPU use counts as use.
//   - It has a progress metric, which has not moved for busyStallFactor times as long.
func (s *stallWatch) observe(a activity, timeout time.Duration) bool {
	last := s.last
	s.last = a
	if last.waitSinceOutput == 0 { // There is nothing to compare it with yet.
		return false
	}
	if a.hasProgressMetric != last.hasProgressMetric || a.progress != last.progress {
		s.progressAt = a.waitSinceOutput
	}
	if !a.knowsCPU || float64((a.cpu-last.cpu).Abs()) > minBusyCPUShare*float64(a.waitSinceOutput-last.waitSinceOutput) {
		s.cpuActiveAt = a.waitSinceOutput
	}
	stuckFor := a.waitSinceOutput - s.progressAt
	if timeout > 0 {
		return stuckFor >= timeout
	}
	stuckAndIdleFor := min(stuckFor, a.waitSinceOutput-s.cpuActiveAt)
	return stuckAndIdleFor >= protocol.DefaultStallTimeout ||
		a.hasProgressMetric && stuckFor >= busyStallFactor*protocol.DefaultStallTimeout
}

// checkProgress restarts an engine that passes its health checks and serves nothing.
func (w *worker) checkProgress(r *replica) {
	waitSinceOutput := r.want.WaitSinceOutput
	p := r.process
	generation := r.generation
	if waitSinceOutput < r.stall.probedAt { // The engine has produced output since the last probe.
		r.stall = stallWatch{}
	}
	if waitSinceOutput == r.stall.probedAt { // The server raises the value in steps, and each step is probed once.
		return
	}
	r.stall.probedAt = waitSinceOutput
	sampleTimeout := min(cmp.Or(r.want.StallTimeout, protocol.DefaultStallTimeout)/12, probeTimeout)
	go func() {
		a := p.sampleActivity(max(sampleTimeout, time.Second))
		a.waitSinceOutput = waitSinceOutput
		w.runInLoop(func() {
			stillValid := r.process == p && r.generation == generation && r.State == phase.Awake &&
				waitSinceOutput <= r.stall.probedAt && // No output has reset the watch.
				waitSinceOutput > r.stall.last.waitSinceOutput // No later probe has finished first.
			if stillValid && r.stall.observe(a, r.want.StallTimeout) {
				w.stop(r, fmt.Errorf("the engine passed its health checks but made no progress on its requests for %s (--stall-timeout)",
					waitSinceOutput))
			}
		})
	}()
}

func (p *process) sampleActivity(timeout time.Duration) (a activity) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	a.progress, a.hasProgressMetric = p.client.Progress(ctx)
	for _, pid := range append(p.pids(), p.containerPIDs()...) {
		a.cpu += proc.CPUTime(pid)
		a.knowsCPU = !p.isExternal() || p.containerPID.Load() != 0 // Any other external engine is not among these processes.
	}
	return a
}
