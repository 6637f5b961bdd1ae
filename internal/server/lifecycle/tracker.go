package lifecycle

import (
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Change is a fact (a journaled state change) with its effect on a task. Observers must not modify it.
type Change struct {
	loop.Event
	Task   *Task  // after the fact; nil if the fact is about no tracked task
	Before Task   // before the fact; its leases are shared with Task
	Lease  *Lease // the lease that the fact is about, if any
	Part   *Part  // the gang member's allocation that the fact is about, if any

	Move         work.MoveKind // the suspend, resume, resize or restart that the fact completes, if any
	MoveDuration time.Duration // set with Move
}

// Tracker is a loop.Watcher that rebuilds the state of tasks from committed facts, and passes each Change to its
// observers. It forgets a task once the task has ended and holds no lease (allocation).
type Tracker struct {
	mu         sync.Mutex
	config     engine.Config // of the engine that seeded it
	observers  []func(*Change)
	change     Change // reused, so that a fact allocates nothing
	tasks      map[work.TaskID]*Task
	arrays     map[work.TaskID][]*Task // the unfinished tasks of each array
	dependents map[work.TaskID][]*Task // the tasks that wait for a task to end
}

// NewTracker returns a tracker that knows no task.
func NewTracker() *Tracker {
	return &Tracker{tasks: map[work.TaskID]*Task{}, arrays: map[work.TaskID][]*Task{}, dependents: map[work.TaskID][]*Task{}}
}

// Observe registers f to be called for every fact, with the tracker locked. The Change is valid only during the call.
func (tr *Tracker) Observe(f func(*Change)) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.observers = append(tr.observers, f)
}

// Read calls f with all tracked tasks, between two commits.
func (tr *Tracker) Read(f func(map[work.TaskID]*Task)) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	f(tr.tasks)
}

// Seed replaces the tracked tasks with those of e, as after a restart. Later commits must come from the same engine.
func (tr *Tracker) Seed(e *engine.Engine) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.config = e.Config()
	clear(tr.tasks)
	clear(tr.arrays)
	clear(tr.dependents)
	for _, t := range e.Tasks() {
		if !t.HasEnded() {
			tr.add(taskOf(t, e.Now(), tr.config.GraceOf(t.Spec)))
		} else if t.HoldsResources() {
			tr.tasks[t.ID] = taskOf(t, e.Now(), tr.config.GraceOf(t.Spec))
		}
	}
}

// Published implements loop.Watcher.
func (tr *Tracker) Published(*loop.View) {}

// Commit implements loop.Watcher.
func (tr *Tracker) Commit(commit loop.Commit) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for _, ev := range commit.Events {
		if f, ok := ev.Fact.(engine.Submitted); ok {
			tr.add(&Task{
				ID:        f.Task,
				Spec:      f.Spec,
				Array:     f.Array,
				Index:     f.Index,
				State:     work.Queued,
				OnHold:    f.Spec.Hold,
				Submitted: ev.At,
				QueuedAt:  ev.At,
			})
		}
		if f, ok := ev.Fact.(engine.ClockSet); ok {
			for _, t := range tr.tasks { // map order is irrelevant: the tasks are independent
				t.shift(f.Step)
			}
		}
		c := &tr.change
		*c = Change{Event: ev, Task: tr.tasks[ev.Task]}
		if c.Task != nil {
			tr.apply(c)
		}
		for _, observe := range tr.observers {
			observe(c)
		}
	}
}

func (tr *Tracker) apply(c *Change) {
	t := c.Task
	c.Before = *t
	c.applyToTask(&tr.config)
	c.applyToPart()
	if t.State.Terminal() && !c.Before.State.Terminal() {
		tr.onTaskEnded(t)
	}
	if t.Done() {
		delete(tr.tasks, t.ID)
	}
}

// add tracks an unfinished task, and counts its dependencies.
func (tr *Tracker) add(t *Task) {
	tr.tasks[t.ID] = t
	if t.Array != 0 {
		tr.arrays[t.Array] = append(tr.arrays[t.Array], t)
	}
	seen := map[*Task]bool{t: true}
	for _, id := range t.Spec.Dependencies() {
		for _, dep := range tr.resolveDependency(t, id) {
			if dep != nil && !dep.State.Terminal() && !seen[dep] {
				seen[dep] = true
				t.PendingDeps++
				tr.dependents[dep.ID] = append(tr.dependents[dep.ID], t)
			}
		}
	}
}

// resolveDependency returns the tasks that t's dependency on id stands for: a single task, a whole array, or the array
// element with t's own index (like Slurm's aftercorr).
func (tr *Tracker) resolveDependency(t *Task, id work.TaskID) []*Task {
	array := tr.arrays[id]
	if array == nil {
		return []*Task{tr.tasks[id]}
	}
	if t.Array != 0 && slices.Contains(t.Spec.AfterEach, id) {
		if i, found := array[0].Spec.Array.Position(t.Index); found {
			return []*Task{tr.tasks[id+work.TaskID(i)]} // An array's tasks have consecutive IDs.
		}
	}
	return array
}

// onTaskEnded takes a task out of its array, and releases its dependents.
func (tr *Tracker) onTaskEnded(t *Task) {
	if remaining := slices.DeleteFunc(tr.arrays[t.Array], func(x *Task) bool { return x == t }); len(remaining) > 0 {
		tr.arrays[t.Array] = remaining
	} else {
		delete(tr.arrays, t.Array)
	}
	for _, dependent := range tr.dependents[t.ID] {
		dependent.PendingDeps--
		if dependent.PendingDeps == 0 && !dependent.OnHold {
			dependent.QueuedAt = t.Ended
		}
	}
	delete(tr.dependents, t.ID)
}
