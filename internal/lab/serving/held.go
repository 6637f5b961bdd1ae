package serving

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// heldMeter integrates what the workers hold, and counts the starts of engines, from the end of the warm-up until the last arrival.
type heldMeter struct {
	at                               work.Time
	seconds, gpuSeconds, hostSeconds float64
	starts                           int
}

// isMeasuring reports whether the warm-up has ended, and requests still arrive.
func (cl *cluster) isMeasuring() bool {
	elapsed := cl.now.Sub(epoch) - cl.traffic.From
	return len(cl.traffic.Requests) > 0 && cl.objectives.WarmUp <= elapsed && elapsed <= cl.traffic.Length()
}

// accrueHeld brings the meter up to now. Call it before a worker joins or leaves.
func (cl *cluster) accrueHeld() {
	if len(cl.traffic.Requests) == 0 {
		return
	}
	h, began := &cl.held, epoch.Add(cl.traffic.From)
	from, to := max(h.at, began.Add(cl.objectives.WarmUp)), min(cl.now, began.Add(cl.traffic.Length()))
	h.at = cl.now
	if to <= from {
		return
	}
	hosts := map[string]bool{}
	for _, w := range cl.workers { // map order is irrelevant: a set
		hosts[w.Host] = true
	}
	seconds := to.Sub(from).Seconds()
	h.seconds += seconds
	h.gpuSeconds += seconds * float64(cl.heldGPUs)
	h.hostSeconds += seconds * float64(len(hosts))
}

func (cl *cluster) meanHeld() (gpus, hosts, startsPerHour float64) {
	cl.accrueHeld()
	seconds := max(cl.held.seconds, 1)
	return cl.held.gpuSeconds / seconds, cl.held.hostSeconds / seconds, float64(cl.held.starts) * time.Hour.Seconds() / seconds
}
