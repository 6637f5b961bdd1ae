package worker

import (
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule"
)

const (
	// startStall is how long a start may show no progress before it is reported as stalled. That alone stops nothing.
	startStall = 20 * time.Second

	// A program that only polls for something stays below this share of a core, and grows by less between surveys.
	startingShare = 0.05
	noiseMiB      = 8
)

// startWatch follows the progress of a start from one survey to the next.
type startWatch struct {
	last    usage
	lines   int
	sampled time.Time
	idle    time.Duration // since its last progress, without suspensions
}

// watchStart decides whether a start has stalled. An engine makes progress while it writes output, computes,
// waits for a disk or takes more memory.
func (r *replica) watchStart(u usage, now time.Time) {
	if r.ready || r.Changes != schedule.Awake {
		return
	}
	w, lines := &r.attempt.watch, r.process.output.lineCount()
	computes := float64(u.cpu-w.last.cpu) > startingShare*float64(now.Sub(w.sampled))
	if w.sampled.Before(r.attempt.resumed) {
		w.sampled = r.attempt.resumed
	}
	w.idle += now.Sub(w.sampled)
	if computes || u.waitsForDisk || lines != w.lines || u.gpuMiB > w.last.gpuMiB || u.hostMiB > w.last.hostMiB+noiseMiB {
		w.idle = 0
	}
	w.last = u
	w.lines = lines
	w.sampled = now
	r.attempt.stalled = w.idle >= startStall
}
