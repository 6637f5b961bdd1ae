package sim

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/server/accounting"
)

// PolicyResult holds one policy's results on a trace. Times are in seconds.
type PolicyResult struct {
	Tasks        int     `json:"tasks"`          // submitted
	Finished     int     `json:"finished"`       // succeeded
	Expired      int     `json:"expired"`        // waited past a TTL (off in experiments)
	Rejected     int     `json:"rejected"`       // no cluster of this shape could ever run them
	Failed       int     `json:"failed"`         // ended otherwise
	Waiting      int     `json:"waiting"`        // still queued when the run stopped
	Running      int     `json:"running"`        // still holding GPUs when the run stopped
	GPUs         int     `json:"gpus"`           // of the cluster
	GPUsPeak     int     `json:"gpus_peak"`      // the most GPUs with an allocation at once
	GPUsMean     float64 `json:"gpus_mean"`      // the same, mean over virtual time
	HoursHeld    float64 `json:"gpu_hours_held"` // allocated compute, from placement to release
	HoursUsed    float64 `json:"gpu_hours_used"` // requested compute, while running
	IdleFraction float64 `json:"idle_fraction"`  // 1 - used/held
	WaitMean     float64 `json:"wait_mean_s"`    // total queue time of placed tasks, including requeues
	WaitP50      float64 `json:"wait_p50_s"`
	WaitP95      float64 `json:"wait_p95_s"`
	WaitP99      float64 `json:"wait_p99_s"`
	StartupMean  float64 `json:"startup_mean_s"` // from placement to running
	JCTMean      float64 `json:"jct_mean_s"`     // job completion time, from submission
	SlowdownMean float64 `json:"slowdown_mean"`  // completion time / max(run time, 10 s)
	SlowdownP99  float64 `json:"slowdown_p99"`
	Preemptions  int     `json:"preemptions"`
	Resizes      int     `json:"resizes"`
	Decisions    int     `json:"decisions"` // placements, refusals, expiries, preemptions and resizes

	Usage
}

// Point is one step of a time series.
type Point struct {
	At    time.Duration
	Value float64
}

// Outcome is a run's results and the series for its plots.
type Outcome struct {
	PolicyResult
	SimulatedTime time.Duration
	InUse         []Point // GPUs with an allocation
	QueueLength   []Point
	Waits         []float64          // seconds, sorted
	Slowdowns     []float64          // sorted
	Predicted     int                // finished tasks that had a run-time prediction at submission
	WithinP90     int                // predicted tasks that finished within their p90
	Shadow        *accounting.Shadow // a static run's estimate for dynamic mode; may be nil
	Parks, Wakes  int                // how often tasks were suspended, and resumed
	Resuming      time.Duration      // total time spent resuming parked tasks
	Savings       Savings            // as computed by the usage ledger
	Aborted       bool               // if set, the figures are incomplete

	tenantWaits map[string][]float64 // seconds
}

// leaseRecord is a lease that is not yet fully freed. A lease is one allocation of GPUs to a task, numbered by its
// epoch. It has one part for each member of a gang, and a part has a slice (all or a fraction) of each of its GPUs.
type leaseRecord struct {
	parts        []work.Part
	epoch        uint32
	unfreedParts int
}

// taskRow is the recorder's state for one task.
type taskRow struct {
	resumeStartedAt work.Time // when its last wake began

	submittedAt            work.Time // the trace's submission time
	queuedAt               work.Time // when it last began to wait
	placedAt, runningSince work.Time // 0 if never placed, and 0 while not running
	waited                 time.Duration
	requestedMilli         int32
	utilisation            float64       // the fraction of the request in use
	computing              bool          // utilisation is at least idleThreshold
	waiting                bool          // queued or requeued
	parked                 bool          // suspended
	leases                 []leaseRecord // not yet freed, oldest first
}

// recorder computes a run's metrics from the state changes (facts) that the engine emits.
type recorder struct {
	sim                  *simulation
	rows                 []taskRow // by task number - 1
	slicesByGPU          sliceCounts
	computingSlicesByGPU sliceCounts
	busyGPUs             int   // GPUs with a computing slice
	memMiB               int64 // of the cluster's first GPU model
	updatedAt            work.Time
	gpusInUse            int
	heldMilli            int64 // allocated now, in thousandths of a GPU
	queued               int
	slowTasks            int // tasks whose slowdown exceeded Setup.MaxSlowdownP95
	out                  Outcome

	// These are the integrals over time of gpusInUse, of heldMilli, and of the requests of running tasks.
	allocatedGPUSeconds, heldMilliGPUSeconds, requestedMilliGPUSeconds float64

	waitSum, startupSum, starts, jctSum float64

	usage usageTotals
}

func newRecorder(s *simulation) *recorder {
	r := &recorder{sim: s, updatedAt: simStart}
	r.usage.pendingWakes = map[work.TaskID]bool{}
	r.rows = make([]taskRow, 0, s.total())
	r.out.Waits = make([]float64, 0, s.total())
	r.slicesByGPU = make(sliceCounts, GPUCount(s.setup.Hosts))
	r.computingSlicesByGPU = make(sliceCounts, len(r.slicesByGPU))
	r.out.GPUs = len(r.slicesByGPU)
	if gpus := s.writer.Engine.GPUs(); len(gpus) > 0 {
		if _, m := s.writer.Engine.Cluster().Model(gpus[0].Model); m != nil {
			r.memMiB = m.Model.MemoryMiB
		}
	}
	return r
}

func (r *recorder) endedTasks() int {
	return r.out.Finished + r.out.Failed + r.out.Expired + r.out.Rejected
}

func (r *recorder) reject() {
	r.out.Tasks++
	r.out.Rejected++
	r.out.Decisions++
}

// record processes the facts of one instant.
func (r *recorder) record(now work.Time, facts []engine.Fact) {
	r.advance(now)
	inUseBefore, queuedBefore := r.gpusInUse, r.queued
	for _, f := range facts {
		switch f := f.(type) {
		case engine.Submitted:
			at := simStart.Add(r.sim.traceTask(f.Task).Submit)
			r.rows = append(r.rows, taskRow{
				submittedAt:    at,
				queuedAt:       at,
				requestedMilli: int32(requestedMilli(f.Spec.Request, r.memMiB)),
			})
			r.out.Tasks++
			setFlagAndCount(&r.rows[len(r.rows)-1].waiting, true, &r.queued)
		case engine.Placed:
			r.recordPlacement(now, f)
		case engine.Freed:
			r.recordRelease(f.Owner)
		case engine.StateChanged:
			r.recordStateChange(now, f)
		default:
			r.recordMove(f)
		}
	}

	at := now.Sub(simStart)
	if r.gpusInUse != inUseBefore || len(r.out.InUse) == 0 {
		r.out.InUse = append(r.out.InUse, Point{at, float64(r.gpusInUse)})
	}
	if r.queued != queuedBefore || len(r.out.QueueLength) == 0 {
		r.out.QueueLength = append(r.out.QueueLength, Point{at, float64(r.queued)})
	}
	r.out.GPUsPeak = max(r.out.GPUsPeak, r.gpusInUse)
}

// advance integrates the current gauges up to now.
func (r *recorder) advance(now work.Time) {
	dt := now.Sub(r.updatedAt).Seconds()
	r.allocatedGPUSeconds += float64(r.gpusInUse) * dt
	r.heldMilliGPUSeconds += float64(r.heldMilli) * dt
	r.usage.advance(dt, len(r.slicesByGPU), r.busyGPUs, r.queued > 0)
	r.updatedAt = now
}

func (r *recorder) recordPlacement(now work.Time, f engine.Placed) {
	row := &r.rows[f.Task-1]
	if f.ResumedFromEpoch != 0 { // A parked task resumes.
		r.usage.moves++
		row.resumeStartedAt = now
		delete(r.usage.pendingWakes, f.Task)
	} else {
		setFlagAndCount(&row.waiting, false, &r.queued)
		r.out.Decisions++
		row.placedAt = now
		row.waited += now.Sub(row.queuedAt)
		r.waitSum += now.Sub(row.queuedAt).Seconds()
	}
	row.leases = append(row.leases, leaseRecord{f.Parts, f.Epoch, len(f.Parts)})
	for _, p := range f.Parts {
		r.heldMilli += int64(p.Milli())
		r.gpusInUse += r.slicesByGPU.add(p, 1)
	}
}

// sliceCounts counts slices by GPU.
type sliceCounts []int32

// add adds delta (1 or -1) to the count for each slice of p. It returns the change in the number of GPUs with a nonzero
// count.
func (c sliceCounts) add(p work.Part, delta int32) (change int) {
	for _, s := range p.Slices {
		c[s.GPU] += delta
		if first, last := delta > 0 && c[s.GPU] == 1, delta < 0 && c[s.GPU] == 0; first || last {
			change += int(delta)
		}
	}
	return change
}

// leaseAt returns the index in leases of an epoch, or -1.
func (row *taskRow) leaseAt(epoch uint32) int {
	return slices.IndexFunc(row.leases, func(h leaseRecord) bool { return h.epoch == epoch })
}

func (r *recorder) recordRelease(o work.Owner) {
	row := &r.rows[o.Task-1]
	i := row.leaseAt(o.Epoch)
	if i < 0 { // A parked task has already released its GPUs.
		return
	}
	lease := &row.leases[i]
	r.heldMilli -= int64(lease.parts[o.Member].Milli())
	r.gpusInUse += r.slicesByGPU.add(lease.parts[o.Member], -1)
	lease.unfreedParts--
	if lease.unfreedParts == 0 {
		row.leases = slices.Concat(row.leases[:i], row.leases[i+1:]) // unlike Delete, it frees the array of a finished task
	}
}

func (r *recorder) recordStateChange(now work.Time, f engine.StateChanged) {
	row := &r.rows[f.Task-1]
	if row.runningSince != 0 && f.State != work.StateRunning { // The task stops running.
		r.chargeLostWork(row, now, f.Reason)
		r.recordRunTime(row, now)
		r.sim.setDemand(now, f.Task, 0)
	}

	wasParked := row.parked
	r.setParked(row, f.State == work.Parked)
	if f.State != work.Parked {
		delete(r.usage.pendingWakes, f.Task)
	}

	switch f.State {
	case work.StateRunning:
		row.runningSince = now
		if u := r.sim.constantUtilisation(f.Task); u > 0 {
			r.sim.setDemand(now, f.Task, u)
		}
		if wasParked { // A wake does not count as a start-up.
			break
		}
		r.startupSum += now.Sub(row.placedAt).Seconds()
		r.starts++
	case work.Queued:
		row.queuedAt = now
		setFlagAndCount(&row.waiting, true, &r.queued)
	case work.Yielding: // The task is being stopped, for a preemption, a resize or a migration.
		r.out.Decisions++
		if f.Reason.IsMove() {
			r.out.Resizes++
			r.usage.moves++
			break
		}
		r.out.Preemptions++
	case work.Succeeded:
		r.recordCompletion(now, row, f.Task)
	case work.Expired:
		setFlagAndCount(&row.waiting, false, &r.queued)
		r.out.Expired++
		r.out.Decisions++
	case work.StateCancelled:
		setFlagAndCount(&row.waiting, false, &r.queued)
		if act := r.sim.activities[f.Task-1]; act != nil && act.expired { // Its lifetime ended while it was parked or queued.
			r.recordCompletion(now, row, f.Task)
			break
		}
		r.out.Failed++
	case work.Failed:
		r.out.Failed++
	case work.Starting, work.Parked: // recordPlacement and setParked do the counting for these.
	}
}

// chargeLostWork counts the run time since a preempted task's last checkpoint as waiting, if CountLostWorkAsWait is
// set.
func (r *recorder) chargeLostWork(row *taskRow, now work.Time, reason work.Reason) {
	if !r.sim.setup.CountLostWorkAsWait || reason.Code != work.Preempted {
		return
	}
	lost := now.Sub(row.runningSince)
	if every := r.sim.setup.CheckpointInterval; every > 0 {
		lost %= every
	}
	row.waited += lost
}

func (r *recorder) recordCompletion(now work.Time, row *taskRow, id work.TaskID) {
	r.out.Finished++
	jct := now.Sub(row.submittedAt)
	r.jctSum += jct.Seconds()
	x := slowdown(jct, r.sim.duration(id))
	r.out.Slowdowns = append(r.out.Slowdowns, x)
	if x > r.sim.setup.MaxSlowdownP95 {
		r.slowTasks++
	}
}

// recordRunTime closes a running period and adds its requested GPU time.
func (r *recorder) recordRunTime(row *taskRow, now work.Time) {
	r.requestedMilliGPUSeconds += float64(row.requestedMilli) * now.Sub(row.runningSince).Seconds()
	row.runningSince = 0
}

// shouldAbort reports whether the run has already missed one of its setup's limits.
func (r *recorder) shouldAbort() bool {
	s := &r.sim.setup
	late := float64(len(r.usage.waits) - r.usage.withinSLO) // requests that waited too long to start
	return s.MaxLateFraction > 0 && late > s.MaxLateFraction*float64(r.sim.requests) ||
		s.MaxSlowdownP95 > 0 && 20*r.slowTasks > len(s.Trace.Tasks) || // More than 1 in 20 puts the p95 over the limit.
		s.abortIf != nil && s.abortIf(r)
}

func (r *recorder) outcome() *Outcome {
	o := &r.out
	o.tenantWaits = map[string][]float64{}
	for i := range r.rows {
		row := &r.rows[i]
		if row.runningSince != 0 {
			r.recordRunTime(row, r.updatedAt)
		}
		if row.placedAt != 0 {
			o.Waits = append(o.Waits, row.waited.Seconds())
		}
		if r.sim.setup.Guarantees != nil {
			tenant := tenantOf(r.sim.traceTask(work.TaskID(i + 1)))
			o.tenantWaits[tenant] = append(o.tenantWaits[tenant], row.waited.Seconds())
		}
	}

	o.SimulatedTime = r.updatedAt.Sub(simStart)
	o.Savings = savingsOf(r.sim.writer.Ledger, o.SimulatedTime)
	r.fillUsage(o)
	o.WithinP90, o.Predicted = r.sim.writer.Engine.ForecastCoverage()
	o.Waiting = r.queued
	o.Running = o.Tasks - o.Waiting - r.endedTasks()
	if s := o.SimulatedTime.Seconds(); s > 0 {
		o.GPUsMean = r.allocatedGPUSeconds / s
	}
	o.HoursHeld = r.heldMilliGPUSeconds / 1000 / 3600
	o.HoursUsed = r.requestedMilliGPUSeconds / 1000 / 3600
	if o.HoursHeld > 0 {
		o.IdleFraction = 1 - o.HoursUsed/o.HoursHeld
	}

	slices.Sort(o.Waits)
	slices.Sort(o.Slowdowns)
	o.WaitMean = stats.Mean(o.Waits)
	o.StartupMean = r.startupSum / max(r.starts, 1)
	o.SlowdownMean = stats.Mean(o.Slowdowns)
	o.SlowdownP95 = stats.Quantile(o.Slowdowns, 0.95)
	o.SlowdownP99 = stats.Quantile(o.Slowdowns, 0.99)
	o.WaitP50 = stats.Quantile(o.Waits, 0.50)
	o.WaitP95 = stats.Quantile(o.Waits, 0.95)
	o.WaitP99 = stats.Quantile(o.Waits, 0.99)
	o.JCTMean = r.jctSum / float64(max(o.Finished, 1))
	return o
}

// TenantWaitP99 is the 99th percentile of a tenant's waits, in seconds. It needs Setup.Guarantees.
func (o *Outcome) TenantWaitP99(tenant string) float64 {
	return stats.Quantile(slices.Sorted(slices.Values(o.tenantWaits[tenant])), 0.99)
}

// slowdown returns the bounded slowdown, which keeps very short tasks from dominating (Feitelson et al., JSSPP
// '97).
func slowdown(elapsed, runTime time.Duration) float64 {
	const minRunTime = 10 * time.Second
	return max(float64(elapsed)/float64(max(runTime, minRunTime)), 1)
}
