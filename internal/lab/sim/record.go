package sim

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/server/accounting"
)

// Column is what one policy did with the trace. Times are in seconds.
type Column struct {
	Tasks        int     `json:"tasks"`          // submitted
	Finished     int     `json:"finished"`       // ended by themselves, well
	Expired      int     `json:"expired"`        // waited past a TTL (off in experiments)
	Rejected     int     `json:"rejected"`       // no cluster of this shape could ever run them
	Failed       int     `json:"failed"`         // ended otherwise
	Waiting      int     `json:"waiting"`        // still in line when the run stopped
	Running      int     `json:"running"`        // still holding GPUs when the run stopped
	GPUs         int     `json:"gpus"`           // of the cluster
	GPUsPeak     int     `json:"gpus_peak"`      // most GPUs with anything on them at once
	GPUsMean     float64 `json:"gpus_mean"`      // the same, mean over virtual time
	HoursHeld    float64 `json:"gpu_hours_held"` // of slices by their compute, from placed to freed
	HoursUsed    float64 `json:"gpu_hours_used"` // what tasks asked for, while they ran
	IdleFraction float64 `json:"idle_fraction"`  // 1 - used/held
	WaitMean     float64 `json:"wait_mean_s"`    // all time in line, also after a preemption, of those placed
	WaitP50      float64 `json:"wait_p50_s"`
	WaitP95      float64 `json:"wait_p95_s"`
	WaitP99      float64 `json:"wait_p99_s"`
	StartupMean  float64 `json:"startup_mean_s"` // from placement to running: carving
	JCTMean      float64 `json:"jct_mean_s"`     // from submission to the end, of those finished
	SlowdownMean float64 `json:"slowdown_mean"`  // the same over what the task runs, or 10 s where that is more
	SlowdownP99  float64 `json:"slowdown_p99"`
	Preemptions  int     `json:"preemptions"`
	Resizes      int     `json:"resizes"`
	Decisions    int     `json:"decisions"` // placements, refusals, expiries, preemptions and resizes

	Uses
}

// Point is a value from a time on.
type Point struct {
	At    time.Duration
	Value float64
}

// Outcome is a column and what its plots are drawn from.
type Outcome struct {
	Column
	Virtual      time.Duration      // from the first submission possible to the last word
	InUse        []Point            // GPUs with anything on them
	InLine       []Point            // tasks waiting
	Waits        []float64          // seconds, sorted
	Slowdowns    []float64          // sorted
	Said         int                // finished tasks whose length was predicted, from others' or as told, when they came
	Within       int                // of Said, those that ended within the 90th percentile that was said
	Shadow       *accounting.Shadow // what a static run says a dynamic one would need; nil = nothing
	Parks, Wakes int
	Resuming     time.Duration // summed over the wakes
	Saved        Saved         // by its books
	Stopped      bool          // the run was ended early as hopeless, so its figures are incomplete

	tenantWaits map[string][]float64 // seconds
}

// holding is what the recorder keeps of a lease.
type holding struct {
	parts []work.Part
	epoch uint32
	left  int // parts not yet freed
}

type taskRow struct {
	resuming work.Time // when its last wake began

	submitted       work.Time // by the trace
	queued          work.Time // when it last began to wait
	placed, running work.Time // 0 = not yet
	waited          time.Duration
	asked           int32   // thousandths of GPUs
	busy            float64 // share of what it asked for that computes
	lit             bool    // it counts as computing
	waiting         bool    // in line, for the first time or again from the beginning
	parked, woken   bool
	leases          []holding // not yet freed, oldest first
}

// recorder turns the facts of a run into numbers.
type recorder struct {
	sim       *simulation
	rows      []taskRow   // by task number - 1
	onGPU     sliceCounts // slices on each GPU
	busyOn    sliceCounts // of those, the ones that compute
	busyGPUs  int         // with one that does
	memMiB    int64       // of the cluster's first GPU model
	last      work.Time
	inUse     int
	heldMilli int64
	inLine    int
	slow      int // tasks that ended later than Setup.Slow allows
	out       Outcome

	useTime, heldTime, usedTime         float64 // GPU seconds; milli GPU seconds twice
	waitSum, startupSum, starts, jctSum float64

	uses useRecord
}

func newRecorder(s *simulation) *recorder {
	r := &recorder{sim: s, last: epoch}
	r.rows = make([]taskRow, 0, s.total())
	r.out.Waits = make([]float64, 0, s.total())
	r.onGPU = make(sliceCounts, GPUCount(s.setup.Hosts))
	r.busyOn = make(sliceCounts, len(r.onGPU))
	r.out.GPUs = len(r.onGPU)
	if gpus := s.writer.Engine.GPUs(); len(gpus) > 0 {
		if _, m := s.writer.Engine.Cluster().Model(gpus[0].Model); m != nil {
			r.memMiB = m.Model.MemoryMiB
		}
	}
	return r
}

func (r *recorder) done() int {
	return r.out.Finished + r.out.Failed + r.out.Expired + r.out.Rejected
}

func (r *recorder) reject() {
	r.out.Tasks++
	r.out.Rejected++
	r.out.Decisions++
}

// take counts the facts of one instant.
func (r *recorder) take(now work.Time, facts []engine.Fact) {
	r.pass(now)
	use, line := r.inUse, r.inLine
	for _, f := range facts {
		switch f := f.(type) {
		case engine.Submitted:
			at := epoch.Add(r.sim.traceTask(f.Task).Submit)
			r.rows = append(r.rows, taskRow{submitted: at, queued: at, asked: int32(asked(f.Spec.Request, r.memMiB))})
			r.out.Tasks++
			setFlag(&r.rows[len(r.rows)-1].waiting, true, &r.inLine)
		case engine.Placed:
			r.placed(now, f)
		case engine.Freed:
			r.freed(f.Owner)
		case engine.Became:
			r.became(now, f)
		default:
			r.moved(f)
		}
	}
	at := now.Sub(epoch)
	if r.inUse != use || len(r.out.InUse) == 0 {
		r.out.InUse = append(r.out.InUse, Point{at, float64(r.inUse)})
	}
	if r.inLine != line || len(r.out.InLine) == 0 {
		r.out.InLine = append(r.out.InLine, Point{at, float64(r.inLine)})
	}
	r.out.GPUsPeak = max(r.out.GPUsPeak, r.inUse)
}

// pass lets time go by with everything as it is.
func (r *recorder) pass(now work.Time) {
	dt := now.Sub(r.last).Seconds()
	r.useTime += float64(r.inUse) * dt
	r.heldTime += float64(r.heldMilli) * dt
	r.uses.pass(dt, len(r.onGPU), r.busyGPUs, r.inLine > 0)
	r.last = now
}

func (r *recorder) placed(now work.Time, f engine.Placed) {
	row := &r.rows[f.Task-1]
	if f.Runs != 0 { // it goes on where it was suspended
		r.uses.moves++
		row.resuming = now
		setFlag(&row.woken, false, &r.uses.woken)
	} else {
		setFlag(&row.waiting, false, &r.inLine)
		r.out.Decisions++
		row.placed = now
		row.waited += now.Sub(row.queued)
		r.waitSum += now.Sub(row.queued).Seconds()
	}
	row.leases = append(row.leases, holding{f.Parts, f.Epoch, len(f.Parts)})
	for _, p := range f.Parts {
		r.heldMilli += int64(p.Milli())
		r.inUse += r.onGPU.add(p, 1)
	}
}

// sliceCounts counts slices by GPU.
type sliceCounts []int32

// add counts a part's slices in (by 1) or out (by -1), and returns the change in the number of GPUs that have any.
func (c sliceCounts) add(p work.Part, by int32) (change int) {
	for _, s := range p.Slices {
		c[s.GPU] += by
		if first, last := by > 0 && c[s.GPU] == 1, by < 0 && c[s.GPU] == 0; first || last {
			change += int(by)
		}
	}
	return change
}

// leaseAt returns the index in leases of an epoch, or -1.
func (row *taskRow) leaseAt(epoch uint32) int {
	return slices.IndexFunc(row.leases, func(h holding) bool { return h.epoch == epoch })
}

func (r *recorder) freed(o work.Owner) {
	row := &r.rows[o.Task-1]
	i := row.leaseAt(o.Epoch)
	if i < 0 { // a suspended task ends: its GPUs were freed before
		return
	}
	h := &row.leases[i]
	r.heldMilli -= int64(h.parts[o.Member].Milli())
	r.inUse += r.onGPU.add(h.parts[o.Member], -1)
	if h.left--; h.left == 0 {
		row.leases = slices.Concat(row.leases[:i], row.leases[i+1:]) // unlike Delete, it frees the array of a finished task
	}
}

func (r *recorder) became(now work.Time, f engine.Became) {
	row := &r.rows[f.Task-1]
	if row.running != 0 && f.State != work.StateRunning {
		r.chargeLostWork(row, now, f.Reason)
		r.ran(row, now)
		r.sim.computes(now, f.Task, 0)
	}
	back := row.parked
	r.setParked(row, f.State == work.Parked)
	if f.State != work.Parked {
		setFlag(&row.woken, false, &r.uses.woken)
	}
	switch f.State {
	case work.StateRunning:
		row.running = now
		if u := r.sim.steady(f.Task); u > 0 {
			r.sim.computes(now, f.Task, u)
		}
		if back {
			break
		}
		r.startupSum += now.Sub(row.placed).Seconds()
		r.starts++
	case work.Queued:
		row.queued = now
		setFlag(&row.waiting, true, &r.inLine)
	case work.Yielding:
		r.out.Decisions++
		if f.Reason.Code == work.Resized || f.Reason.Code == work.Moved {
			r.out.Resizes++
			r.uses.moves++
			break
		}
		r.out.Preemptions++
	case work.Succeeded:
		r.finished(now, row, f.Task)
	case work.Expired:
		setFlag(&row.waiting, false, &r.inLine)
		r.out.Expired++
		r.out.Decisions++
	case work.StateCancel:
		setFlag(&row.waiting, false, &r.inLine)
		if l := r.sim.lives[f.Task-1]; l != nil && l.over { // it was parked, or in line again, when its time was over
			r.finished(now, row, f.Task)
			break
		}
		r.out.Failed++
	case work.Failed:
		r.out.Failed++
	case work.Starting, work.Parked:
	}
}

// chargeLostWork counts the run time since a preempted task's last checkpoint as waiting, if the setup asks for that.
func (r *recorder) chargeLostWork(row *taskRow, now work.Time, why work.Reason) {
	if !r.sim.setup.ChargeLost || why.Code != work.Preempted {
		return
	}
	lost := now.Sub(row.running)
	if every := r.sim.setup.Saves; every > 0 {
		lost %= every
	}
	row.waited += lost
}

func (r *recorder) finished(now work.Time, row *taskRow, id work.TaskID) {
	r.out.Finished++
	jct := now.Sub(row.submitted)
	r.jctSum += jct.Seconds()
	x := slowdown(jct, r.sim.duration(id))
	if r.out.Slowdowns = append(r.out.Slowdowns, x); x > r.sim.setup.Slow {
		r.slow++
	}
}

// ran counts what a task used of what it asked for.
func (r *recorder) ran(row *taskRow, now work.Time) {
	r.usedTime += float64(row.asked) * now.Sub(row.running).Seconds()
	row.running = 0
}

// hopeless reports whether the run has already missed one of its setup's limits.
func (r *recorder) hopeless() bool {
	s := &r.sim.setup
	late := float64(len(r.uses.waits) - r.uses.within)
	return s.GiveUp > 0 && late > s.GiveUp*float64(r.sim.requests) ||
		s.Slow > 0 && 20*r.slow > len(s.Trace.Tasks) ||
		s.hopeless != nil && s.hopeless(r)
}

func (r *recorder) outcome() *Outcome {
	o := &r.out
	o.tenantWaits = map[string][]float64{}
	for i := range r.rows {
		row := &r.rows[i]
		if row.running != 0 {
			r.ran(row, r.last)
		}
		if row.placed != 0 {
			o.Waits = append(o.Waits, row.waited.Seconds())
		}
		if r.sim.setup.Guarantees != nil {
			tenant := tenantOf(r.sim.traceTask(work.TaskID(i + 1)))
			o.tenantWaits[tenant] = append(o.tenantWaits[tenant], row.waited.Seconds())
		}
	}
	o.Virtual = r.last.Sub(epoch)
	o.Saved = savedOf(r.sim.writer.Books, o.Virtual)
	r.usesOf(o)
	o.Within, o.Said = r.sim.writer.Engine.Coverage()
	o.Waiting = r.inLine
	o.Running = o.Tasks - o.Waiting - r.done()
	if s := o.Virtual.Seconds(); s > 0 {
		o.GPUsMean = r.useTime / s
	}
	o.HoursHeld = r.heldTime / 1000 / 3600
	o.HoursUsed = r.usedTime / 1000 / 3600
	if o.HoursHeld > 0 {
		o.IdleFraction = 1 - o.HoursUsed/o.HoursHeld
	}
	slices.Sort(o.Waits)
	slices.Sort(o.Slowdowns)
	o.WaitMean, o.StartupMean = stats.Mean(o.Waits), r.startupSum/max(r.starts, 1)
	o.SlowdownMean, o.SlowdownP95, o.SlowdownP99 = stats.Mean(o.Slowdowns), stats.Quantile(o.Slowdowns, 0.95), stats.Quantile(o.Slowdowns, 0.99)
	o.WaitP50, o.WaitP95, o.WaitP99 = stats.Quantile(o.Waits, 0.50), stats.Quantile(o.Waits, 0.95), stats.Quantile(o.Waits, 0.99)
	o.JCTMean = r.jctSum / float64(max(o.Finished, 1))
	return o
}

// TenantWaitP99 is the 99th percentile of a tenant's waits, in seconds. It needs Setup.Guarantees.
func (o *Outcome) TenantWaitP99(tenant string) float64 {
	return stats.Quantile(slices.Sorted(slices.Values(o.tenantWaits[tenant])), 0.99)
}

// slowdown is how much longer a task took than it runs: bounded, as is usual, so that
// tasks of a second do not outweigh all others (Feitelson et al., JSSPP '97).
func slowdown(took, runs time.Duration) float64 {
	const least = 10 * time.Second
	return max(float64(took)/float64(max(runs, least)), 1)
}
