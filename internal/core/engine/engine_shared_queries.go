package engine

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

// env is what every component may read: the configuration, the time of the Step, and the indexes of
// hardware and tasks. Its methods are queries that several components share.
//
// Terms in this file:
//   - A Step is one call of the engine, which handles one event.
//   - A lease is a task's allocation. It has a part for each gang member, and a part holds slices: whole GPUs, MIG
//     instances or shares of a GPU.
//   - An external lease is a task without a command, whose GPUs a client uses.
//   - To park a task is to suspend it, move its GPU memory to the host and lend its GPUs. To wake it is to resume it.
//   - A move is parking, waking, resizing or migrating a task.
type env struct {
	cfg          Config
	now          work.Time
	cluster      *placement.Cluster // inventory maintains its hardware, leaseStore its allocations
	tasks        taskIndex          // maintained by taskStore
	arrays       arrayIndex         // maintained by taskStore
	timers       timer.Heap
	factsApplied uint64 // number of state changes (facts) so far; used to invalidate caches

	podRules     map[string]work.PodRules // see SetPodRules
	pdbProtected map[work.TaskID]bool     // tasks that a PodDisruptionBudget protects; see Protect
	podObstacles work.PodObstacles        // see NotePodObstacles

	copyRates map[string]elastic.CopyRate // by host, as measured while parking; maintained by leaseStore

	// No deadline is enforced before recoveryGraceEnd, since a process may have exited while the server was down.
	// Between recovery and the first Step it holds the sentinel value never.
	recoveryGraceEnd work.Time
}

// step is env plus the ability to emit facts and commands. Stores and read-only policies do not have it.
type step struct {
	env
	out    Output
	record func(Fact)
}

type taskIndex map[work.TaskID]*Task

// arrayIndex finds an array by its first task, for as long as any of its tasks is retained.
type arrayIndex map[work.TaskID]*array

// members returns the tasks of array id, or just id if it is not an array or the dependent spec s means only
// its first task.
func (i arrayIndex) members(s *work.Spec, id work.TaskID) []work.TaskID {
	if a := i[id]; a != nil && !slices.Contains(s.AfterSingle, id) {
		return a.tasks
	}
	return []work.TaskID{id}
}

func (en *env) sortedTasks() []*Task {
	return slices.SortedFunc(maps.Values(en.tasks), (*Task).compare)
}

// activeTask returns a task that has not ended.
func (en *env) activeTask(id work.TaskID) (*Task, error) {
	t := en.tasks[id]
	if t == nil {
		return nil, work.NotFoundf("task %d not found; ended tasks are retained only for a while", id)
	}
	if t.HasEnded() {
		return nil, work.Conflictf("task %d has already ended: %s", id, t.State)
	}
	return t, nil
}

// leaseAt returns a lease that still holds resources, or nil. Going through the task is faster than a map of leases.
// Each placement of a task creates a lease, and the epoch numbers those placements.
func (en *env) leaseAt(id work.TaskID, epoch uint32) *Lease {
	t := en.tasks[id]
	if t == nil {
		return nil
	}
	l := t.newestLease
	for l != nil && l.Epoch != epoch {
		l = l.older
	}
	return l
}

// leaseOf returns the lease that o is a member of, or nil.
func (en *env) leaseOf(o work.Owner) *Lease { return en.leaseAt(o.Task, o.Epoch) }

func (en *env) hostAt(number int) *placement.Host { return en.cluster.Hosts[number] }

func (en *env) gpuAt(number int) *placement.GPU { return en.cluster.GPUs[number] }

// part returns the lease that o identifies and the allocation of o's member in it, or nil for both.
func (en *env) part(o work.Owner) (*Lease, *Part) {
	l := en.leaseOf(o)
	if l == nil || o.Member < 0 || o.Member >= len(l.Parts) {
		return nil, nil
	}
	return l, l.Parts[o.Member]
}

func (en *env) mustPart(o work.Owner) (*Lease, *Part) {
	l, p := en.part(o)
	if p == nil {
		panic(fmt.Sprintf("no part of owner %v", o))
	}
	return l, p
}

// partOfProcess is like part, but o identifies a process. The two differ after a task was parked and woken: the process
// keeps its original epoch, while the task has a new lease with a later one.
func (en *env) partOfProcess(o work.Owner) (*Lease, *Part) {
	t := en.tasks[o.Task]
	if t == nil {
		return nil, nil
	}
	l := t.newestLease
	for l != nil && l.processEpoch() != o.Epoch {
		l = l.older
	}
	if l == nil {
		return nil, nil
	}
	return en.part(l.owner(o.Member))
}

func (en *env) leasesOnGPU(n int) (out []*Lease) {
	for _, h := range en.gpuAt(n).Allocations {
		if l := en.leaseOf(h.Owner); l != nil && !slices.Contains(out, l) {
			out = append(out, l)
		}
	}
	return out
}

func (en *env) gpuIDs(all []work.Slice) (ids []string) {
	for _, s := range all {
		ids = append(ids, en.gpuAt(s.GPU).ID)
	}
	return ids
}

// findGPU returns the first GPU of a lease that matches, or nil.
func (en *env) findGPU(l *Lease, matches func(*placement.GPU) bool) *placement.GPU {
	for _, p := range l.Parts {
		for _, s := range p.Slices {
			if g := en.gpuAt(s.GPU); matches(g) {
				return g
			}
		}
	}
	return nil
}

// onDrainingGPU reports whether a GPU of the lease is being drained.
func (en *env) onDrainingGPU(l *Lease) bool {
	return en.findGPU(l, func(g *placement.GPU) bool { return g.Health == gpu.HealthDraining }) != nil
}

// unavailableGPU returns a GPU of the task that is out of service, or nil.
func (en *env) unavailableGPU(t *Task) *placement.GPU {
	return en.findGPU(t.lease, func(g *placement.GPU) bool { return g.Health.OutOfService() })
}

// borrows reports whether a lease uses a host outside its task's pool.
func (en *env) borrows(l *Lease) bool {
	return l.hasPart(func(p *Part) bool { return en.hostAt(p.Host).Pool != l.task.pool.Name })
}

// minMilli is the smallest allocation that satisfies a task's request in its pool, in thousandths of a GPU.
func (en *env) minMilli(t *Task) int { return en.cluster.MinMilli(t.pool.Name, t.request()) }

// grace is the time between a task's stop signal and SIGKILL.
func (en *env) grace(t *Task) time.Duration { return en.cfg.GraceOf(t.Spec) }

// latestReleaseTime returns the latest time at which a task releases its resources, given its time limit and grace
// period. A task that is not running is assumed to start now. Without a time limit it returns the sentinel never.
func (en *env) latestReleaseTime(t *Task) work.Time {
	if t.RunTimeLimit() == 0 || t.Spec.IsExternalLease() {
		return never
	}
	return cmp.Or(t.RunDeadline(), t.deadlineFrom(en.now)).Add(en.grace(t))
}

// gpuMemory is the GPU memory that a task was measured to use, or else all that it holds, in MiB.
func (en *env) gpuMemory(t *Task) int64 {
	if t.Utilisation.MemMiB > 0 {
		return t.Utilisation.MemMiB
	}
	mem := int64(0)
	for _, p := range t.lease.Parts {
		for _, s := range slices.Concat(p.Slices, p.ParkedSlices) {
			mem += en.cluster.Geometry(s.GPU).Model.MemoryMiB
		}
	}
	return mem
}

// ParkCost estimates how long it takes to suspend and resume a task.
func (en *env) ParkCost(t *Task) elastic.Cost {
	return en.copyRates[en.hostName(t.lease)].ParkCost(en.gpuMemory(t))
}

// hostName is the host of a lease's first member.
func (en *env) hostName(l *Lease) string { return en.hostAt(l.Parts[0].Host).Info.Name }

// restartCost returns the GPU time in milliseconds that restarting a task wastes, and the duration of each phase of the
// restart.
func (en *env) restartCost(t *Task) (int64, elastic.Cost) {
	x := elastic.RestartCost(en.gpuMemory(t))
	lost := en.now.Sub(t.StartedAt) - t.savedWork(en.now)
	return t.gpuTime(x.Total() + lost), x
}

// parkable reports whether a running task can be suspended. Gangs cannot, because their members wait for each other.
// Fractional GPUs cannot, because a process on a MIG instance or under MPS cannot be moved off it.
func (en *env) parkable(t *Task) bool {
	if !t.IsRunning() || !t.pool.CanPark() || t.Spec.IsExternalLease() ||
		!t.hasOpenLease() || len(t.lease.Parts) != 1 {
		return false
	}
	p := t.lease.Parts[0]
	fractional := func(s work.Slice) bool { return s.Mode != gpu.ModeWhole }
	if p.Phase != PhaseRunning || len(p.Slices) == 0 || p.ResizeTo != nil || slices.ContainsFunc(p.Slices, fractional) {
		return false
	}
	h := en.hostAt(p.Host)
	// Parking copies the task's GPU memory to the host, so it must fit there, unless the host's memory size is unknown.
	return h.Up && en.whyNoCheckpoint(t) == "" && (h.Info.MemMiB == 0 || h.FreeMemMiB >= en.memoryToPark(t))
}

// memoryToPark is the host memory that parking a task takes, in MiB. Utilisation does not tell a task that was measured to
// have no GPU memory, such as a notebook that has not used CUDA yet, from one that was not measured.
func (en *env) memoryToPark(t *Task) int64 {
	if w := t.window; w != nil && w.LastSampleAt() != 0 && w.MemMiB() == 0 && t.Utilisation.MemMiB == 0 {
		return 0
	}
	return en.gpuMemory(t)
}

// whyNoCheckpoint is why the driver cannot checkpoint one of a task's GPUs, or "" if it can.
func (en *env) whyNoCheckpoint(t *Task) (reason string) {
	if t.lease != nil {
		// Stop at the first GPU that has a reason. The GPU itself is not needed.
		en.findGPU(t.lease, func(g *placement.GPU) bool {
			reason = en.cluster.Info(g.Number).Capabilities.NoCheckpointReason
			return reason != ""
		})
	}
	return reason
}

// mayPark reports whether the pool's policy allows parking an idle task now.
func (en *env) mayPark(t *Task) bool {
	return t.mode() == work.Dynamic && t.idleAction() == work.IdlePark && !t.exemptFromReclaim() && en.parkable(t) &&
		(t.LastMovedAt == 0 || en.now >= t.LastMovedAt.Add(t.cooldown()))
}

// mayResizeOrMigrate reports whether a running task may be resized or migrated now.
func (en *env) mayResizeOrMigrate(t *Task) bool {
	if !t.IsRunning() ||
		!t.pool.slicesGPUsFor(t.Tenant()) ||
		t.exemptFromReclaim() ||
		!t.hasOpenLease() ||
		t.SizePinnedBy != "" || // A user has fixed its size.
		t.LastMovedAt != 0 && en.now < t.LastMovedAt.Add(t.cooldown()) { // It was moved too recently.
		return false
	}
	return !t.lease.hasPart(func(p *Part) bool {
		return p.Phase != PhaseRunning || p.ResizeTo != nil || !en.hostAt(p.Host).Up
	})
}

// backoffUntil is when a task whose allocations keep failing may be placed again, or 0.
func (en *env) backoffUntil(t *Task) work.Time {
	// A task adopted from Kubernetes backs off at once, because its pods already held GPUs for a whole start timeout.
	if t.Spec.AdoptedWorkload != "" && t.IsQueued() && t.Reason.Code == work.AllocTimeout {
		return t.QueuedAt.Add(backoff(2 + t.AllocFailures))
	}
	if t.AllocFailures < en.cfg.AllocRetries {
		return 0
	}
	return t.QueuedAt.Add(backoff(1 + t.AllocFailures - en.cfg.AllocRetries))
}

// awaitsOldSlices reports whether a task that restarts for a resize or a move still holds its old slices. It is placed
// only when they are free, because it may need them again.
func (en *env) awaitsOldSlices(t *Task) bool {
	restarting := t.IsQueued() && (t.Reason.IsMove())
	if t.newestLease == nil || !restarting {
		return false
	}
	// It stops waiting if a command has failed or a host is down, because the slices may then never be freed.
	return !t.newestLease.hasPart(func(p *Part) bool { return p.FailedCommands > 0 || !en.hostAt(p.Host).Up })
}

// hideFromPlacement makes GPUs unavailable to placement searches until unhide is called.
func (en *env) hideFromPlacement(gpus []int) (unhide func()) {
	if len(gpus) == 0 {
		return func() {}
	}
	var hidden []work.Part
	for _, n := range gpus {
		if g := en.gpuAt(n); !g.Reserved {
			hidden = append(hidden, work.Part{Host: g.Host, Slices: []work.Slice{{GPU: n}}})
			en.cluster.Reserve(hidden[len(hidden)-1])
		}
	}
	return func() {
		for _, p := range hidden {
			en.cluster.Unreserve(p)
		}
	}
}

// visibleTo tells which tasks may be named in a message to t: those of its own tenant.
func (en *env) visibleTo(t *Task) func(work.TaskID) bool {
	return func(id work.TaskID) bool { return en.tasks[id] != nil && en.tasks[id].Tenant() == t.Tenant() }
}

// nameFor names t in a message to another task, without revealing another tenant's task.
func (en *env) nameFor(t, recipient *Task) string {
	return taskList([]work.TaskID{t.ID}, en.visibleTo(recipient))
}

// taskList formats tasks for a message: visible tasks by ID, and the rest as a count.
func taskList(ids []work.TaskID, visible func(work.TaskID) bool) string {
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

func anyGPU(parts []work.Part, matches func(gpu int) bool) bool {
	return slices.ContainsFunc(parts, func(p work.Part) bool {
		return slices.ContainsFunc(p.Slices, func(s work.Slice) bool { return matches(s.GPU) })
	})
}

func gpusOf(parts []work.Part) (gpus []int) {
	for _, p := range parts {
		for _, s := range p.Slices {
			gpus = append(gpus, s.GPU)
		}
	}
	return gpus
}

// milli is the total size of the slices, in thousandths of a GPU.
func milli(s []work.Slice) int { return work.Part{Slices: s}.Milli() }

// nominalMilli is the size that a request states, in thousandths of a GPU. A pool may round it up; see minMilli.
func nominalMilli(r work.Request) int {
	return r.MemberCount() * (1000*r.GPUs + r.Milli + r.QuotaOnlyMilli)
}

// milliToGPUs converts thousandths of a GPU to GPUs.
func milliToGPUs(milli int) float64 { return float64(milli) / 1000 }

func percent(x float64) string { return strconv.FormatFloat(100*x, 'f', 0, 64) + "%" }

// countLastHour counts the times within the last hour. at is sorted.
func countLastHour(at []work.Time, now work.Time) int {
	first, _ := slices.BinarySearch(at, now.Add(-time.Hour)+1)
	return len(at) - first
}

// appendLastHour appends now n times and drops the times that are over an hour old.
func appendLastHour(at []work.Time, now work.Time, n int) []work.Time {
	at = slices.DeleteFunc(at, func(t work.Time) bool { return t.Add(time.Hour) <= now })
	return append(at, slices.Repeat([]work.Time{now}, n)...)
}

// without removes an item from a list, in place.
func without[T comparable](list []T, item T) []T {
	return slices.DeleteFunc(list, func(x T) bool { return x == item })
}
