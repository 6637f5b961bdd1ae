package serving

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// observer reads a run at regular times. It adds no event, since even an empty step can move a scheduler's timers.
type observer struct {
	next, until work.Time
	every       time.Duration
	read        func(work.Time)
}

// observeEvery calls read from some time of the traffic until its last arrival.
func (cl *cluster) observeEvery(first, every time.Duration, read func(work.Time)) {
	began := epoch.Add(cl.traffic.From)
	cl.observer = observer{began.Add(first), began.Add(cl.traffic.Length()), every, read}
}

// advanceClock moves to the time of the next event. Nothing changes until then, so the observer can catch up first.
func (cl *cluster) advanceClock(to work.Time) {
	for o := &cl.observer; o.next < min(to, o.until); o.next = o.next.Add(o.every) {
		o.read(o.next)
	}
	cl.now = max(cl.now, to)
}

// NeedByMinute serves traffic as Gpupool does, and returns what "gpupool models" would say at the end of each minute.
func NeedByMinute(t *Traffic, gpus int, c ClusterConfig, o Objectives) (all []schedule.Need) {
	p := newPool(t, gpus, c, o)
	p.observeEvery(time.Minute, time.Minute, func(now work.Time) { all = append(all, p.control.Needs(now)...) })
	p.run()
	return all
}
