package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Env is what every component may read: the configuration, the time of the Step, and the indexes of
// hardware and tasks. Its methods are queries that several components share.
//
// Terms in this file:
//   - A Step is one call of the engine, which handles one event.
//   - A lease is a task's allocation. It has a part for each gang member, and a part holds slices: whole GPUs, MIG
//     instances or shares of a GPU.
//   - An external lease is a task without a command, whose GPUs a client uses.
//   - To park a task is to suspend it, move its GPU memory to the host and lend its GPUs. To wake it is to resume it.
//   - A move is parking, waking, resizing or migrating a task.
type Env struct {
	Cfg          Config
	Now          work.Time          // maintained by Stores
	Clock        Clock              // maintained by Stores
	Cluster      *placement.Cluster // inventory maintains its hardware, LeaseStore its allocations
	Tasks        taskIndex          // maintained by TaskStore
	Arrays       arrayIndex         // maintained by TaskStore
	Timers       timer.Heap
	FactsApplied uint64 // number of state changes (facts) so far; used to invalidate caches

	PodRules     map[string]work.PodRules // see SetPodRules
	PDBProtected map[work.TaskID]bool     // tasks that a PodDisruptionBudget protects; see Protect
	PodObstacles work.PodObstacles        // see NotePodObstacles

	CopyRates map[string]elastic.CopyRate // by host, as measured while parking; maintained by LeaseStore

	// No deadline is enforced before RecoveryGraceEnd, since a process may have exited while the server was down.
	// Between recovery and the first Step it holds the sentinel Never.
	RecoveryGraceEnd work.Time
}

// Step is Env plus the ability to emit facts and commands. Stores and read-only policies do not have it.
type Step struct {
	Env
	Out    Output
	Record func(Fact)
}

type taskIndex map[work.TaskID]*Task

// arrayIndex finds an array by its first task, for as long as any of its tasks is retained.
type arrayIndex map[work.TaskID]*array

// Members returns the tasks of array id, or just id if it is not an array or the dependent spec s means only
// its first task.
func (i arrayIndex) Members(s *work.Spec, id work.TaskID) []work.TaskID {
	if a := i[id]; a != nil && !slices.Contains(s.AfterSingle, id) {
		return a.Tasks
	}
	return []work.TaskID{id}
}

// SortedTasks lists all tasks by ID.
func (en *Env) SortedTasks() []*Task {
	return slices.SortedFunc(maps.Values(en.Tasks), (*Task).compare)
}

// ActiveTask returns a task that has not ended.
func (en *Env) ActiveTask(id work.TaskID) (*Task, error) {
	t := en.Tasks[id]
	if t == nil {
		return nil, work.NotFoundf("task %d not found; ended tasks are retained only for a while", id)
	}
	if t.HasEnded() {
		return nil, work.Conflictf("task %d has already ended: %s", id, t.State)
	}
	return t, nil
}

// LeaseAt returns a lease that still holds resources, or nil. Going through the task is faster than a map of leases.
// Each placement of a task creates a lease, and the epoch numbers those placements.
func (en *Env) LeaseAt(id work.TaskID, epoch uint32) *Lease {
	t := en.Tasks[id]
	if t == nil {
		return nil
	}
	l := t.NewestLease
	for l != nil && l.Epoch != epoch {
		l = l.Older
	}
	return l
}

// LeaseOf returns the lease that o is a member of, or nil.
func (en *Env) LeaseOf(o work.Owner) *Lease { return en.LeaseAt(o.Task, o.Epoch) }

// HostAt returns a host by its number.
func (en *Env) HostAt(number int) *placement.Host { return en.Cluster.Hosts[number] }

// GPUAt returns a GPU by its number.
func (en *Env) GPUAt(number int) *placement.GPU { return en.Cluster.GPUs[number] }

// Part returns the lease that o identifies and the allocation of o's member in it, or nil for both.
func (en *Env) Part(o work.Owner) (*Lease, *Part) {
	l := en.LeaseOf(o)
	if l == nil || o.Member < 0 || o.Member >= len(l.Parts) {
		return nil, nil
	}
	return l, l.Parts[o.Member]
}

// MustPart is Part for an owner that a fact names. It panics if there is none.
func (en *Env) MustPart(o work.Owner) (*Lease, *Part) {
	l, p := en.Part(o)
	if p == nil {
		panic(fmt.Sprintf("no part of owner %v", o))
	}
	return l, p
}

// PartOfProcess is like Part, but o identifies a process. The two differ after a task was parked and woken: the process
// keeps its original epoch, while the task has a new lease with a later one.
func (en *Env) PartOfProcess(o work.Owner) (*Lease, *Part) {
	t := en.Tasks[o.Task]
	if t == nil {
		return nil, nil
	}
	l := t.NewestLease
	for l != nil && l.ProcessEpoch() != o.Epoch {
		l = l.Older
	}
	if l == nil {
		return nil, nil
	}
	return en.Part(l.Owner(o.Member))
}

// LeasesOnGPU lists the leases that have a slice of GPU n, each once.
func (en *Env) LeasesOnGPU(n int) (out []*Lease) {
	for _, h := range en.GPUAt(n).Allocations {
		if l := en.LeaseOf(h.Owner); l != nil && !slices.Contains(out, l) {
			out = append(out, l)
		}
	}
	return out
}

// GPUIDs returns the driver's ID of each slice's GPU.
func (en *Env) GPUIDs(all []work.Slice) (ids []string) {
	for _, s := range all {
		ids = append(ids, en.GPUAt(s.GPU).ID)
	}
	return ids
}

// FindGPU returns the first GPU of a lease that matches, or nil.
func (en *Env) FindGPU(l *Lease, matches func(*placement.GPU) bool) *placement.GPU {
	for _, p := range l.Parts {
		for _, s := range p.Slices {
			if g := en.GPUAt(s.GPU); matches(g) {
				return g
			}
		}
	}
	return nil
}

// OnDrainingGPU reports whether a GPU of the lease is being drained.
func (en *Env) OnDrainingGPU(l *Lease) bool {
	return en.FindGPU(l, func(g *placement.GPU) bool { return g.Health == gpu.HealthDraining }) != nil
}

// UnavailableGPU returns a GPU of the task that is out of service, or nil.
func (en *Env) UnavailableGPU(t *Task) *placement.GPU {
	return en.FindGPU(t.CurrentLease, func(g *placement.GPU) bool { return g.Health.OutOfService() })
}

// Borrows reports whether a lease uses a host outside its task's pool.
func (en *Env) Borrows(l *Lease) bool {
	return l.HasPart(func(p *Part) bool { return en.HostAt(p.Host).Pool != l.OwningTask.Pool.Name })
}

// MinMilli is the smallest allocation that satisfies a task's request in its pool, in thousandths of a GPU.
func (en *Env) MinMilli(t *Task) int { return en.Cluster.MinMilli(t.Pool.Name, t.Request()) }

// Grace is the time between a task's stop signal and SIGKILL.
func (en *Env) Grace(t *Task) time.Duration { return en.Cfg.GraceOf(t.Spec) }

// LatestReleaseTime returns the latest time at which a task releases its resources, given its time limit and grace
// period. A task that is not running is assumed to start now. Without a time limit it returns the sentinel Never.
func (en *Env) LatestReleaseTime(t *Task) work.Time {
	if t.RunTimeLimit() == 0 || t.Spec.IsExternalLease() {
		return Never
	}
	return cmp.Or(t.RunDeadline(), t.deadlineFrom(en.Now)).Add(en.Grace(t))
}

// gpuMemory is the GPU memory that a task was measured to use, or else all that it holds, in MiB.
func (en *Env) gpuMemory(t *Task) int64 {
	if t.Utilisation.MemMiB > 0 {
		return t.Utilisation.MemMiB
	}
	mem := int64(0)
	for _, p := range t.CurrentLease.Parts {
		for _, s := range slices.Concat(p.Slices, p.ParkedSlices) {
			mem += en.Cluster.Geometry(s.GPU).Model.MemoryMiB
		}
	}
	return mem
}

// ParkCost estimates how long it takes to suspend and resume a task.
func (en *Env) ParkCost(t *Task) elastic.Cost {
	return en.CopyRates[en.HostName(t.CurrentLease)].ParkCost(en.gpuMemory(t))
}

// HostName is the host of a lease's first member.
func (en *Env) HostName(l *Lease) string { return en.HostAt(l.Parts[0].Host).Info.Name }

// RestartCost returns the GPU time in milliseconds that restarting a task wastes, and the duration of each phase of the
// restart.
func (en *Env) RestartCost(t *Task) (int64, elastic.Cost) {
	x := elastic.RestartCost(en.gpuMemory(t))
	lost := en.Now.Sub(t.StartedAt) - t.savedWork(en.Now)
	return t.GPUTime(x.Total() + lost), x
}

// Parkable reports whether a running task can be suspended. Gangs cannot, because their members wait for each other.
// Fractional GPUs cannot, because a process on a MIG instance or under MPS cannot be moved off it.
func (en *Env) Parkable(t *Task) bool {
	if !t.IsRunning() || !t.Pool.CanPark() || t.Spec.IsExternalLease() ||
		!t.HasOpenLease() || len(t.CurrentLease.Parts) != 1 {
		return false
	}
	p := t.CurrentLease.Parts[0]
	fractional := func(s work.Slice) bool { return s.Mode != gpu.ModeWhole }
	if p.Phase != PhaseRunning || len(p.Slices) == 0 || p.ResizeTo != nil || slices.ContainsFunc(p.Slices, fractional) {
		return false
	}
	h := en.HostAt(p.Host)
	// Parking copies the task's GPU memory to the host, so it must fit there, unless the host's memory size is unknown.
	return h.Up && en.WhyNoCheckpoint(t) == "" && (h.Info.MemMiB == 0 || h.FreeMemMiB >= en.MemoryToPark(t))
}

// MemoryToPark is the host memory that parking a task takes, in MiB. Utilisation does not tell a task that was measured to
// have no GPU memory, such as a notebook that has not used CUDA yet, from one that was not measured.
func (en *Env) MemoryToPark(t *Task) int64 {
	if w := t.Window; w != nil && w.LastSampleAt() != 0 && w.MemMiB() == 0 && t.Utilisation.MemMiB == 0 {
		return 0
	}
	return en.gpuMemory(t)
}

// WhyNoCheckpoint is why the driver cannot checkpoint one of a task's GPUs, or "" if it can.
func (en *Env) WhyNoCheckpoint(t *Task) (reason string) {
	if t.CurrentLease != nil {
		// Stop at the first GPU that has a reason. The GPU itself is not needed.
		en.FindGPU(t.CurrentLease, func(g *placement.GPU) bool {
			reason = en.Cluster.Info(g.Number).Capabilities.NoCheckpointReason
			return reason != ""
		})
	}
	return reason
}

// MayPark reports whether the pool's policy allows parking an idle task now.
func (en *Env) MayPark(t *Task) bool {
	return t.Mode() == work.Dynamic && t.IdleAction() == work.IdlePark && !t.ExemptFromReclaim() && en.Parkable(t) &&
		(t.LastMovedAt == 0 || en.Now >= t.LastMovedAt.Add(t.Cooldown()))
}

// MayResizeOrMigrate reports whether a running task may be resized or migrated now.
func (en *Env) MayResizeOrMigrate(t *Task) bool {
	if !t.IsRunning() ||
		!t.Pool.SlicesGPUsFor(t.Tenant()) ||
		t.ExemptFromReclaim() ||
		!t.HasOpenLease() ||
		t.SizePinnedBy != "" || // A user has fixed its size.
		t.LastMovedAt != 0 && en.Now < t.LastMovedAt.Add(t.Cooldown()) { // It was moved too recently.
		return false
	}
	return !t.CurrentLease.HasPart(func(p *Part) bool {
		return p.Phase != PhaseRunning || p.ResizeTo != nil || !en.HostAt(p.Host).Up
	})
}

// BackoffUntil is when a task whose allocations keep failing may be placed again, or 0.
func (en *Env) BackoffUntil(t *Task) work.Time {
	// A task adopted from Kubernetes backs off at once, because its pods already held GPUs for a whole start timeout.
	if t.Spec.AdoptedWorkload != "" && t.IsQueued() && t.Reason.Code == work.AllocTimeout {
		return t.QueuedAt.Add(Backoff(2 + t.AllocFailures))
	}
	if t.AllocFailures < en.Cfg.AllocRetries {
		return 0
	}
	return t.QueuedAt.Add(Backoff(1 + t.AllocFailures - en.Cfg.AllocRetries))
}

// AwaitsOldSlices reports whether a task that restarts for a resize or a move still holds its old slices. It is placed
// only when they are free, because it may need them again.
func (en *Env) AwaitsOldSlices(t *Task) bool {
	restarting := t.IsQueued() && (t.Reason.IsMove())
	if t.NewestLease == nil || !restarting {
		return false
	}
	// It stops waiting if a command has failed or a host is down, because the slices may then never be freed.
	return !t.NewestLease.HasPart(func(p *Part) bool { return p.FailedCommands > 0 || !en.HostAt(p.Host).Up })
}

// HideFromPlacement makes GPUs unavailable to placement searches until unhide is called.
func (en *Env) HideFromPlacement(gpus []int) (unhide func()) {
	if len(gpus) == 0 {
		return func() {}
	}
	var hidden []work.Part
	for _, n := range gpus {
		if g := en.GPUAt(n); !g.Reserved {
			hidden = append(hidden, work.Part{Host: g.Host, Slices: []work.Slice{{GPU: n}}})
			en.Cluster.Reserve(hidden[len(hidden)-1])
		}
	}
	return func() {
		for _, p := range hidden {
			en.Cluster.Unreserve(p)
		}
	}
}

// VisibleTo tells which tasks may be named in a message to t: those of its own tenant.
func (en *Env) VisibleTo(t *Task) func(work.TaskID) bool {
	return func(id work.TaskID) bool { return en.Tasks[id] != nil && en.Tasks[id].Tenant() == t.Tenant() }
}

// NameFor names t in a message to another task, without revealing another tenant's task.
func (en *Env) NameFor(t, recipient *Task) string {
	return TaskList([]work.TaskID{t.ID}, en.VisibleTo(recipient))
}

// TaskList formats tasks for a message: visible tasks by ID, and the rest as a count.
func TaskList(ids []work.TaskID, visible func(work.TaskID) bool) string {
	const maxListed = 5
	var names, out []string
	others := 0
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		if visible(id) {
			names = append(names, fmt.Sprint(id))
		} else {
			others++
		}
	}
	switch {
	case len(names) == 1:
		out = append(out, "task "+names[0])
	case len(names) > maxListed:
		out = append(out, fmt.Sprintf("tasks %s and %d more", strings.Join(names[:maxListed], ", "), len(names)-maxListed))
	case len(names) > 1:
		out = append(out, "tasks "+strings.Join(names, ", "))
	}
	switch {
	case others == 1:
		out = append(out, "a task of another tenant")
	case others > 1:
		out = append(out, fmt.Sprintf("%d tasks of other tenants", others))
	}
	return strings.Join(out, " and ")
}

// AnyGPU reports whether a GPU of the parts matches.
func AnyGPU(parts []work.Part, matches func(gpu int) bool) bool {
	return slices.ContainsFunc(parts, func(p work.Part) bool {
		return slices.ContainsFunc(p.Slices, func(s work.Slice) bool { return matches(s.GPU) })
	})
}

// GPUsOf returns the number of each slice's GPU. A GPU with several slices repeats.
func GPUsOf(parts []work.Part) (gpus []int) {
	for _, p := range parts {
		for _, s := range p.Slices {
			gpus = append(gpus, s.GPU)
		}
	}
	return gpus
}

// Milli is the total size of the slices, in thousandths of a GPU.
func Milli(s []work.Slice) int { return work.Part{Slices: s}.Milli() }

// NominalMilli is the size that a request states, in thousandths of a GPU. A pool may round it up; see MinMilli.
func NominalMilli(r work.Request) int {
	return r.MemberCount() * (1000*r.GPUs + r.Milli + r.QuotaOnlyMilli)
}

// MilliToGPUs converts thousandths of a GPU to GPUs.
func MilliToGPUs(milli int) float64 { return float64(milli) / 1000 }

// Percent formats a fraction, such as 0.5 as "50%".
func Percent(x float64) string { return strconv.FormatFloat(100*x, 'f', 0, 64) + "%" }

// CountLastHour counts the times within the last hour. at is sorted.
func CountLastHour(at []work.Time, now work.Time) int {
	first, _ := slices.BinarySearch(at, now.Add(-time.Hour)+1)
	return len(at) - first
}

// appendLastHour appends now n times and drops the times that are over an hour old.
func appendLastHour(at []work.Time, now work.Time, n int) []work.Time {
	at = slices.DeleteFunc(at, func(t work.Time) bool { return t.Add(time.Hour) <= now })
	return append(at, slices.Repeat([]work.Time{now}, n)...)
}

// Without removes an item from a list, in place.
func Without[T comparable](list []T, item T) []T {
	return slices.DeleteFunc(list, func(x T) bool { return x == item })
}

// KindToShow returns the model of a booking's GPUs, or "" if that goes without saying.
func (en *Env) KindToShow(b *work.Booking) string {
	if b.All || len(b.GPUs) == 0 || b.GPUs[0] >= len(en.Cluster.GPUs) || len(en.Cluster.Kinds(b.Pool)) < 2 && len(b.AllowedKinds) == 0 {
		return b.Kind
	}
	return cmp.Or(b.Kind, en.GPUAt(b.GPUs[0]).Model)
}

// Output is what a Step decided. The slices are valid until the next Step.
type Output struct {
	Facts    []Fact
	Commands []work.Command   // the desired state, for sites
	Task     work.TaskID      // the task that Submit accepted, or the booking that Book made
	Err      error            // a *work.Error; the event then changed nothing
	Refused  []RenewalFailure // the renewals of a RenewAll that failed
	Warnings []string         // whom an AdminChange hurts

	RefusedGPUs map[int]error // why SetGPUVerdicts left these as they were
}

// Emit records a fact: it changes the state at once and is returned for the journal.
func (st *Step) Emit(f Fact) {
	st.Out.Facts = append(st.Out.Facts, f)
	st.Record(f)
}
