package sim

import (
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// Usage holds utilisation and request metrics, for traces that have requests or phases.
//
// A GPU is idle while no task on it serves a request or computes at 5 % or more. Loading, suspending and resuming
// count as idle. Unused is 1 minus mean utilisation: a GPU at 30 % is not idle, but is 70 % unused. A scheduler
// can reassign idle GPUs, but recovers unused capacity only by sharing. Tasks without usage data count as fully
// busy.
type Usage struct {
	Requests                  int     `json:"requests,omitempty"`           // arrived
	RequestsStarted           int     `json:"requests_begun,omitempty"`     // started before their task or the run ended
	StartedWithin10s          float64 `json:"started_within_10s,omitempty"` // fraction of all requests
	RequestWaitMean           float64 `json:"request_wait_mean_s,omitempty"`
	RequestWaitP50            float64 `json:"request_wait_p50_s,omitempty"` // a request that never started waits until its task ends
	RequestWaitP95            float64 `json:"request_wait_p95_s,omitempty"`
	RequestWaitP99            float64 `json:"request_wait_p99_s,omitempty"`
	RequestSlowdownP95        float64 `json:"request_slowdown_p95,omitempty"` // latency / max(service time, 10 s), of completed requests
	SlowdownP95               float64 `json:"slowdown_p95,omitempty"`         // of tasks, as slowdown_p99
	Moves                     int     `json:"moves,omitempty"`                // parks, wakes, resizes and migrations
	MovesPerTask              float64 `json:"moves_per_task,omitempty"`
	ParkedHours               float64 `json:"parked_gpu_hours,omitempty"`              // GPU time released by parking
	PerTaskRequestSlowdownP95 float64 `json:"requests_of_task_slowdown_p95,omitempty"` // like RequestSlowdownP95, but summed per task

	IdleOfAllocated   float64 `json:"idle_of_held,omitempty"`         // idle fraction of GPUs with an allocation
	IdleOfAll         float64 `json:"idle_of_all,omitempty"`          // idle fraction of all GPUs
	UnusedOfAllocated float64 `json:"unused_of_held,omitempty"`       // unused fraction of allocated GPU time
	IdleWhileQueued   float64 `json:"idle_while_waiting,omitempty"`   // IdleOfAll, while any task waits for a GPU
	UnusedWhileQueued float64 `json:"unused_while_waiting,omitempty"` // unused fraction of all GPUs during that time
	WorkHours         float64 `json:"work_gpu_hours,omitempty"`       // GPU hours of work not lost to restarts, excluding start-up; see taskProgress
	WaitingHours      float64 `json:"waiting_gpu_hours,omitempty"`    // cluster size × the time that any task waited
}

// startSLO is the longest acceptable wait before a request starts.
const startSLO = 10 * time.Second

// usageTotals accumulates the inputs of Usage.
type usageTotals struct {
	hasUsageData   bool // some task has requests or phases
	requests       int
	started        int
	withinSLO      int
	moves          int
	waits          []float64
	slowdowns      []float64
	busyMilli      float64              // compute in use now, in thousandths of a GPU
	pendingWakes   map[work.TaskID]bool // woken tasks that wait for a GPU
	workGPUSeconds float64              // see Usage.WorkHours
	parkedMilli    int64                // requested by the tasks that are parked (suspended) now, in thousandths of a GPU

	busyMilliGPUSeconds, parkedMilliGPUSeconds float64
	nonIdleGPUSeconds                          float64

	// These accrue only while a task is queued or waits to resume. For example, 10 s in which one of 4 GPUs is 30 %
	// utilised and the others are idle add 40, 10 and 3.
	backlogGPUSeconds, backlogNonIdleGPUSeconds, backlogUtilisedGPUSeconds float64
}

// advance integrates over dt seconds, given the numbers of all GPUs and of non-idle GPUs.
func (u *usageTotals) advance(dt float64, gpus, computing int, anyQueued bool) {
	u.busyMilliGPUSeconds += u.busyMilli * dt
	u.parkedMilliGPUSeconds += float64(u.parkedMilli) * dt
	u.nonIdleGPUSeconds += float64(computing) * dt
	if anyQueued || len(u.pendingWakes) > 0 {
		u.backlogGPUSeconds += float64(gpus) * dt
		u.backlogNonIdleGPUSeconds += float64(computing) * dt
		u.backlogUtilisedGPUSeconds += u.busyMilli / 1000 * dt
	}
}

func (u *usageTotals) recordStart(wait time.Duration) {
	u.started++
	u.recordWait(wait)
}

func (u *usageTotals) recordWait(wait time.Duration) {
	u.waits = append(u.waits, wait.Seconds())
	if wait <= startSLO {
		u.withinSLO++
	}
}

// setBusy sets the fraction of its request that a task uses from now on.
func (r *recorder) setBusy(now work.Time, id work.TaskID, share float64) {
	r.advance(now)
	row := &r.rows[id-1]
	r.usage.busyMilli += (share - row.utilisation) * float64(row.requestedMilli)
	row.utilisation = share
	computing := share >= idleThreshold
	if computing == row.computing || len(row.leases) == 0 {
		return
	}
	// The task has changed between idle and computing, so update the counts on the GPUs of its latest lease.
	row.computing = computing
	delta := int32(-1)
	if computing {
		delta = 1
	}
	for _, p := range row.leases[len(row.leases)-1].parts {
		r.busyGPUs += r.computingSlicesByGPU.add(p, delta)
	}
}

// recordResize records new slice sizes for one member of a task, on the same GPUs.
func (r *recorder) recordResize(f engine.Resizing) {
	row := &r.rows[f.Owner.Task-1]
	i := row.leaseAt(f.Owner.Epoch)
	if i < 0 {
		return
	}
	lease := &row.leases[i]
	lease.parts = slices.Clone(lease.parts) // The slice is shared with the Placed fact.
	p := &lease.parts[f.Owner.Member]
	r.heldMilli -= int64(p.Milli())
	p.Slices = f.Slices
	r.heldMilli += int64(p.Milli())
	r.out.Resizes++
	r.out.Decisions++
	r.usage.moves++
}

// setFlagAndCount sets a task's flag, and keeps count of the tasks that have it set.
func setFlagAndCount(flag *bool, on bool, count *int) {
	switch {
	case on && !*flag:
		*count++
	case !on && *flag:
		*count--
	}
	*flag = on
}

// recordMove counts resizes, parks and wakes.
func (r *recorder) recordMove(f engine.Fact) {
	switch f := f.(type) {
	case engine.Resizing: // The new size counts from the start of the resize.
		r.recordResize(f)
	case engine.Resized:
		r.sim.refreshSlots(r.updatedAt, f.Owner.Task)
	case engine.Suspending:
		r.out.Parks++
		r.usage.moves++
	case engine.WakeRequested:
		r.usage.pendingWakes[f.Task] = true
	case engine.Resuming:
		r.rows[f.Owner.Task-1].resumeStartedAt = r.updatedAt
		r.usage.moves++
		delete(r.usage.pendingWakes, f.Owner.Task)
	case engine.Resumed:
		r.out.Wakes++
		r.out.Resuming += r.updatedAt.Sub(r.rows[f.Owner.Task-1].resumeStartedAt)
		delete(r.usage.pendingWakes, f.Owner.Task)
	}
}

// setParked records whether a task is parked, and counts the GPUs that parking released.
func (r *recorder) setParked(row *taskRow, parked bool) {
	change := 0 // setFlagAndCount makes it 1 if the task has just been parked, and -1 if it no longer is.
	setFlagAndCount(&row.parked, parked, &change)
	r.usage.parkedMilli += int64(change) * int64(row.requestedMilli)
}

// fillUsage sets o.Usage if the trace has usage data.
func (r *recorder) fillUsage(o *Outcome) {
	u := &r.usage
	if !u.hasUsageData {
		return
	}
	slices.Sort(u.waits)
	slices.Sort(u.slowdowns)
	o.Requests = u.requests
	o.RequestsStarted = u.started
	o.Moves = u.moves
	o.StartedWithin10s = float64(u.withinSLO) / float64(max(u.requests, 1))
	o.RequestWaitP50 = stats.Quantile(u.waits, 0.50)
	o.RequestWaitP95 = stats.Quantile(u.waits, 0.95)
	o.RequestWaitP99 = stats.Quantile(u.waits, 0.99)
	o.RequestWaitMean = stats.Mean(u.waits)
	o.RequestSlowdownP95 = stats.Quantile(u.slowdowns, 0.95)

	var taskSlowdowns []float64
	for _, act := range r.sim.activities {
		if act != nil && act.totalService > 0 {
			taskSlowdowns = append(taskSlowdowns, slowdown(act.totalLatency, act.totalService))
		}
	}
	slices.Sort(taskSlowdowns)
	o.PerTaskRequestSlowdownP95 = stats.Quantile(taskSlowdowns, 0.95)
	o.MovesPerTask = float64(u.moves) / float64(max(o.Tasks, 1))
	o.ParkedHours = u.parkedMilliGPUSeconds / 1000 / 3600

	// Add the work of unfinished tasks: what they have checkpointed, and what the current process did after its
	// start-up.
	for _, id := range slices.Sorted(maps.Keys(r.sim.progress)) {
		p := r.sim.progress[id]
		p.advance(r.updatedAt)
		u.workGPUSeconds += p.gpus * (p.checkpointed + max(0, p.done-p.startupWork)).Seconds()
	}
	o.WorkHours = u.workGPUSeconds / 3600

	if r.heldMilliGPUSeconds > 0 {
		o.UnusedOfAllocated = 1 - u.busyMilliGPUSeconds/r.heldMilliGPUSeconds
		o.IdleOfAllocated = 1 - u.nonIdleGPUSeconds/r.allocatedGPUSeconds
	}
	if all := float64(len(r.slicesByGPU)) * o.SimulatedTime.Seconds(); all > 0 {
		o.IdleOfAll = 1 - u.nonIdleGPUSeconds/all
	}
	o.WaitingHours = u.backlogGPUSeconds / 3600
	if u.backlogGPUSeconds > 0 {
		o.IdleWhileQueued = 1 - u.backlogNonIdleGPUSeconds/u.backlogGPUSeconds
		o.UnusedWhileQueued = 1 - u.backlogUtilisedGPUSeconds/u.backlogGPUSeconds
	}
}
