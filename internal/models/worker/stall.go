package worker

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/proc"
)

const (
	// A computing engine gets this many times DefaultStall, and only its metrics can show that it is stuck:
	// a deadlocked collective spins, but so does a long prefill or the rendering of an image.
	computingStalls = 5

	// Health checks use less than this share of a core.
	computingShare = 0.02
)

// activity is a sample of what an engine is doing.
type activity struct {
	silence  time.Duration // Engine.Silence when it was taken
	work     float64       // changes as the engine processes tokens
	hasWork  bool
	cpu      time.Duration
	knowsCPU bool
}

// stallWatch follows an engine through one period without output. All its times are values of Engine.Silence.
type stallWatch struct {
	probed         time.Duration
	last           activity
	worked, active time.Duration // when its metrics last moved, and when it last used the CPU
}

// observe adds a sample. It reports whether the engine is stuck, for a timeout of which 0 is the default.
func (s *stallWatch) observe(a activity, timeout time.Duration) bool {
	last := s.last
	s.last = a
	if last.silence == 0 { // There is nothing to compare it with yet.
		return false
	}
	if a.hasWork != last.hasWork || a.work != last.work {
		s.worked = a.silence
	}
	if !a.knowsCPU || float64((a.cpu-last.cpu).Abs()) > computingShare*float64(a.silence-last.silence) {
		s.active = a.silence
	}
	stuck := a.silence - s.worked
	if timeout > 0 {
		return stuck >= timeout
	}
	return min(stuck, a.silence-s.active) >= protocol.DefaultStall || a.hasWork && stuck >= computingStalls*protocol.DefaultStall
}

// checkProgress restarts an engine that passes its health checks and serves nothing.
func (w *worker) checkProgress(r *replica) {
	silence := r.want.Silence
	p := r.process
	change := r.change
	if silence < r.stall.probed {
		r.stall = stallWatch{}
	}
	if silence == r.stall.probed {
		return
	}
	r.stall.probed = silence
	timeout := min(cmp.Or(r.want.Stall, protocol.DefaultStall)/12, probeTimeout)
	go func() {
		a := p.sampleActivity(max(timeout, time.Second))
		a.silence = silence
		w.post(func() {
			current := r.process == p && r.change == change && r.State == schedule.Awake && silence <= r.stall.probed && silence > r.stall.last.silence
			if current && r.stall.observe(a, r.want.Stall) {
				w.stop(r, fmt.Errorf("the engine passed its health checks but made no progress on its requests for %s (--stall-timeout)", silence))
			}
		})
	}()
}

func (p *process) sampleActivity(timeout time.Duration) (a activity) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	a.work, a.hasWork = p.client.Work(ctx)
	for _, pid := range p.pids() {
		a.cpu += proc.CPUTime(pid)
		a.knowsCPU = !p.isExternal()
	}
	return a
}
