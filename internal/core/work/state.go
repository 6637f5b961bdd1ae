package work

import "slices"

// State is a stage of a task's life cycle.
type State string

// The states of a task.
const (
	Queued         State = "queued"
	Starting       State = "starting"
	StateRunning   State = "running"
	Yielding       State = "yielding" // being preempted, resized or moved
	Parked         State = "parked"   // suspended while idle
	Succeeded      State = "succeeded"
	Failed         State = "failed"
	StateCancelled State = "cancelled"
	Expired        State = "expired"
)

// States lists every state in the order of a task's life.
func States() []State {
	return []State{Queued, Starting, StateRunning, Yielding, Parked, Succeeded, Failed, StateCancelled, Expired}
}

// transitions lists the legal state changes. A task can end in any state: it may be cancelled, its start may fail, and
// the report of its exit may arrive late. A parked task is requeued if its host is lost.
var transitions = map[State][]State{
	Queued:       {Starting, StateCancelled, Expired, Failed},
	Starting:     {StateRunning, Queued, Succeeded, Failed, StateCancelled},
	StateRunning: {Succeeded, Failed, StateCancelled, Yielding, Parked},
	Yielding:     {Queued, StateRunning, Succeeded, Failed, StateCancelled},
	Parked:       {StateRunning, Queued, Succeeded, Failed, StateCancelled},
}

// CanBecome reports whether a task may go from s to t.
func (s State) CanBecome(t State) bool {
	return slices.Contains(transitions[s], t)
}

// Terminal reports whether s is a final state.
func (s State) Terminal() bool { return len(transitions[s]) == 0 }

// Rerunnable reports whether a task that ended in state s neither succeeded nor was cancelled by a user. A rerun
// of an array submits such tasks again.
func (s State) Rerunnable(reason Code) bool {
	return s == Failed || s == Expired || s == StateCancelled && reason == DependencyFailed
}
