package lifecycle

import (
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Change is a fact with its effect on a task. An observer must change nothing in it.
type Change struct {
	loop.Event
	Task  *Task  // after the fact; nil if the fact is about no tracked task
	Was   Task   // before the fact; its leases are shared with Task
	Lease *Lease // that the fact is about, if any
	Part  *Part  // likewise

	Move work.MoveKind // the move that the fact completes, if any
	Took time.Duration // by that move
}

// Tracker is a loop.Watcher that keeps the state of tasks.
type Tracker struct {
	mu         sync.Mutex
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

// Observe has f called for every fact, with the tracker locked. The Change is valid only during the call.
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

// Seed replaces the state with that of an engine whose facts will follow, as after a restart.
func (tr *Tracker) Seed(e *engine.Engine) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	clear(tr.tasks)
	clear(tr.arrays)
	clear(tr.dependents)
	for _, t := range e.Tasks() {
		if !t.State.Terminal() {
			tr.add(taskOf(t, e.Now()))
		} else if t.Holds() {
			tr.tasks[t.ID] = taskOf(t, e.Now())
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
		if f, is := ev.Fact.(engine.Submitted); is {
			tr.add(&Task{
				ID:        f.Task,
				Spec:      f.Spec,
				Array:     f.Array,
				Index:     f.Index,
				State:     work.Queued,
				Held:      f.Spec.Hold,
				Submitted: ev.At,
				Queued:    ev.At,
			})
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
	c.Was = *t
	c.applyToTask()
	c.applyToPart()
	if t.State.Terminal() && !c.Was.State.Terminal() {
		tr.ended(t)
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
		for _, on := range tr.resolve(t, id) {
			if on != nil && !on.State.Terminal() && !seen[on] {
				seen[on] = true
				t.Awaits++
				tr.dependents[on.ID] = append(tr.dependents[on.ID], t)
			}
		}
	}
}

// resolve returns the tasks that a dependency of t stands for: a task, a whole array, or t's counterpart in one.
func (tr *Tracker) resolve(t *Task, id work.TaskID) []*Task {
	array := tr.arrays[id]
	if array == nil {
		return []*Task{tr.tasks[id]}
	}
	if t.Array != 0 && slices.Contains(t.Spec.AfterEach, id) {
		if i, found := array[0].Spec.Array.Position(t.Index); found {
			return []*Task{tr.tasks[id+work.TaskID(i)]}
		}
	}
	return array
}

// ended takes a task out of its array, and releases its dependents.
func (tr *Tracker) ended(t *Task) {
	if left := slices.DeleteFunc(tr.arrays[t.Array], func(x *Task) bool { return x == t }); len(left) > 0 {
		tr.arrays[t.Array] = left
	} else {
		delete(tr.arrays, t.Array)
	}
	for _, x := range tr.dependents[t.ID] {
		x.Awaits--
		if x.Awaits == 0 && !x.Held {
			x.Queued = t.Ended
		}
	}
	delete(tr.dependents, t.ID)
}
