package engine

import (
	"reflect"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/explain"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

type (
	// Rebind reports where the pods of started members are or, with Binding.KeepGPUs, that a member needs fewer GPUs.
	// It may be repeated.
	Rebind struct{ Bindings []Binding }
	// StartOverdue reports that a task's pods have not all started in time. The task is requeued with
	// back-off if a queued task lacks only GPUs, or if EvenIfQueueEmpty is set.
	StartOverdue struct {
		Task             work.TaskID
		Epoch            uint32
		Reason           string
		EvenIfQueueEmpty bool
	}
	// Protect lists the tasks whose pods a PodDisruptionBudget currently protects from eviction, so that preemption
	// chooses other victims. The list is not persisted, because the Kubernetes integration sends it repeatedly.
	Protect struct{ Tasks map[work.TaskID]bool }
)

func (ev Rebind) apply(e *Engine)     { e.sites.Rebind(ev.Bindings) }
func (ev NoteStatus) apply(e *Engine) { e.sites.NoteStatus(lease.NoteStatus(ev)) }

// apply starts a scheduling pass if a running task has lost its protection.
func (ev Protect) apply(e *Engine) {
	for id := range e.env.PDBProtected { // map order is irrelevant: any match has the same effect
		if t := e.env.Tasks[id]; t != nil && t.IsRunning() && !ev.Tasks[id] {
			e.searchAgainFor(func(*Task) bool { return true })
			break
		}
	}
	e.env.PDBProtected = ev.Tasks
}

func (ev StartOverdue) apply(e *Engine) {
	t := e.env.Tasks[ev.Task]
	if t == nil || t.Epoch != ev.Epoch || !t.HasOpenLease() {
		return
	}
	// couldUse reports whether a queued task lacks only capacity, and may run on the host of t's first member.
	couldUse := func(o *Task) bool {
		return e.placer.WhyBlocked(o).Code == "" && e.env.Cluster.AllowsHost(&o.Spec.Request, e.env.HostAt(t.CurrentLease.Parts[0].Host))
	}
	if ev.EvenIfQueueEmpty || slices.ContainsFunc(e.pools.QueuedTasks(t.Pool), couldUse) {
		e.lifecycle.Close(t.CurrentLease, work.Queued, work.AllocTimeout.Reasonf("%s; it is requeued with back-off", ev.Reason))
	}
}

// NotePodObstacles replaces what is known of such obstacles. Like Protect, it is sent repeatedly and not persisted.
type NotePodObstacles work.PodObstacles

func (ev NotePodObstacles) apply(e *Engine) { e.env.PodObstacles = work.PodObstacles(ev) }

// KeptByBudgets lists the tasks whose PodDisruptionBudgets keep the first queued tasks from their guaranteed quota.
func (e *Engine) KeptByBudgets() (kept []work.TaskID) {
	for _, p := range e.pools.All {
		known, seen := explain.BudgetSearches{}, 0
		for t := range explain.NewExpectedOrder(e.pools, p).WithReservations() {
			kept = append(kept, known.InTheWay(e.placer, t)...)
			if seen++; seen == explain.MaxEstimates {
				break
			}
		}
	}
	slices.Sort(kept)
	return slices.Compact(kept)
}

// ExpectedStart is Reservation.ExpectedAt, corrected for the obstacles. Views show this one.
func (e *Engine) ExpectedStart(r *Reservation) work.Time { return e.estimator.ExpectedStart(r) }

// SetPodRules replaces the rules of the queued pods, by work.Spec.AdoptedWorkload. They are not stored.
type SetPodRules struct{ Workloads map[string]work.PodRules }

func (ev SetPodRules) apply(e *Engine) {
	changed := map[string]bool{}
	for name, old := range e.env.PodRules { // map order is irrelevant: a set
		if !reflect.DeepEqual(old, ev.Workloads[name]) {
			changed[name] = true
		}
	}
	e.env.PodRules = ev.Workloads
	if len(changed) == 0 {
		return
	}
	e.searchAgainFor(func(t *Task) bool { return changed[t.Spec.AdoptedWorkload] })
}

// searchAgainFor repeats some queued tasks' searches for victims at once, after a change that no fact records.
func (e *Engine) searchAgainFor(isAffected func(*Task) bool) {
	for _, t := range e.env.Tasks { // map order is irrelevant: the iterations are independent
		if t.IsQueued() && isAffected(t) {
			t.NextPreemptAt = 0
			t.FailedSearch = state.FailedSearch{}
			e.pools.RequestPass(t.Pool)
		}
	}
}
