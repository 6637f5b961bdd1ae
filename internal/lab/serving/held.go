package serving

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// heldMeter integrates what the workers hold, from the end of the warm-up until the last arrival.
type heldMeter struct {
	at                               work.Time
	seconds, gpuSeconds, hostSeconds float64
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

func (cl *cluster) meanHeld() (gpus, hosts float64) {
	cl.accrueHeld()
	seconds := max(cl.held.seconds, 1)
	return cl.held.gpuSeconds / seconds, cl.held.hostSeconds / seconds
}

// NeedByMinute serves traffic as Gpupool does, and returns what "gpupool models" would say at the end of each minute.
func NeedByMinute(t *Traffic, gpus int, c ClusterConfig, o Objectives) (all []schedule.Need) {
	p := newPool(t, gpus, c, o)
	for at := time.Minute; at < t.Length(); at += time.Minute {
		p.after(t.From+at, func() { all = append(all, p.control.Needs(p.now)...) })
	}
	p.run()
	return all
}
