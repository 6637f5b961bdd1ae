// Package phase is the lifecycle of an inference engine. The scheduler, the endpoint, the worker and the simulator all
// read this one table.
package phase

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// State is a steady state. The scheduler commands states, and workers report them.
type State string

// The states of an engine.
const (
	Cold   State = "cold"   // no process, or one that is still starting
	Asleep State = "asleep" // off the GPU; requests in flight are paused
	Awake  State = "awake"  // serving
)

// Phase is a step of the lifecycle: a steady state, or the way to one.
type Phase int

// The phases.
const (
	Planned Phase = iota // it has no process yet
	Starting
	Suspending
	Suspended // its start is frozen, and keeps the GPU memory that it has taken
	Serving
	FallingAsleep
	Discarding // it falls asleep without a copy of its weights
	Sleeping
	Waking
	Reloading // its process loads the weights of another model
	Stopping
	Stopped
)

// table gives each phase's name, the state that was last reported and the one that is desired.
var table = [...]struct {
	name           string
	state, desired State
}{
	Planned:       {"planned", Cold, Cold},
	Starting:      {"starting", Cold, Awake},
	Suspending:    {"suspending", Cold, Asleep},
	Suspended:     {"suspended", Asleep, Asleep},
	Serving:       {"awake", Awake, Awake},
	FallingAsleep: {"falling_asleep", Awake, Asleep},
	Discarding:    {"discarding", Awake, Asleep},
	Sleeping:      {"asleep", Asleep, Asleep},
	Waking:        {"waking", Asleep, Awake},
	Reloading:     {"reloading", Asleep, Awake},
	Stopping:      {"stopping", Cold, Cold},
	Stopped:       {"stopped", Cold, Cold},
}

// successors lists the legal transitions. Besides, any engine may be told to stop, or vanish with its worker.
var successors = [...][]Phase{
	Planned:       {Starting, Suspending, Suspended, Serving, Discarding, Sleeping}, // A restarted server adopts it as it is.
	Starting:      {Starting, Suspending, Serving},
	Suspending:    {Starting, Suspended, Sleeping}, // Its start may complete before the worker can freeze it.
	Suspended:     {Starting},
	Serving:       {Starting, FallingAsleep, Discarding},
	FallingAsleep: {Sleeping, Serving}, // It may refuse to sleep.
	Discarding:    {Sleeping, Serving},
	Sleeping:      {Waking},
	Waking:        {Starting, Serving},
	Reloading:     {Starting, Serving},
	Stopping:      {},
	Stopped:       {Reloading}, // Its process goes on as the engine of another model.
}

// CanBecome reports whether a transition is legal.
func (p Phase) CanBecome(next Phase) bool {
	return p != Stopped && (next == Stopping || next == Stopped) || slices.Contains(successors[p], next)
}

func (p Phase) String() string { return table[p].name }

// Of returns the phase of an engine in a state. changingTo is "" if no change is under way, and midStart says that its
// start is not complete.
func Of(state, changingTo State, midStart bool) Phase {
	midStart = midStart || state == Cold
	switch {
	case changingTo == Cold:
		return Stopping
	case changingTo == Awake && midStart:
		return Starting
	case changingTo == Awake:
		return Waking
	case changingTo == Asleep && midStart:
		return Suspending
	case changingTo == Asleep:
		return FallingAsleep
	case state == Cold:
		return Stopped
	case midStart:
		return Suspended
	case state == Asleep:
		return Sleeping
	}
	return Serving
}

// Place is where an engine's weights rest. While they move, it is the place that they leave; discarded weights do not move.
type Place int

// The places.
const (
	NotLoaded Place = iota
	OnGPU
	InHostMemory
	OnDisk
)

// Lifecycle is the phase of one engine. The zero value is Planned.
type Lifecycle struct {
	phase   Phase
	weights Place
	since   work.Time
}

// Enter is the only writer of a Lifecycle. Each package that keeps one calls it in one place; archtest enforces that.
func (l *Lifecycle) Enter(now work.Time, p Phase) {
	l.phase, l.since = p, now
	switch p {
	case Starting:
		l.weights = NotLoaded
	case Serving:
		l.weights = OnGPU
	case Discarding:
		l.weights = OnDisk
	case Sleeping:
		l.weights = max(l.weights, InHostMemory)
	}
}

// Toward returns the phase that a command leads to.
func (l *Lifecycle) Toward(desired State) Phase { return Of(l.State(), desired, !l.Started()) }

// Phase is the present phase.
func (l *Lifecycle) Phase() Phase { return l.phase }

// Weights is where its weights rest.
func (l *Lifecycle) Weights() Place { return l.weights }

// Since is when the present phase began.
func (l *Lifecycle) Since() work.Time { return l.since }

// Desired is the state that the phase leads to.
func (l *Lifecycle) Desired() State { return table[l.phase].desired }

// State is the state that was last reported. An engine that is stopping is still where its weights are.
func (l *Lifecycle) State() State {
	if l.phase == Stopping {
		return [...]State{Cold, Awake, Asleep, Asleep}[l.weights]
	}
	return table[l.phase].state
}

// Started reports whether the engine has completed its start.
func (l *Lifecycle) Started() bool { return l.weights != NotLoaded }

// Settled reports whether the engine has a process, and no change is under way.
func (l *Lifecycle) Settled() bool {
	return l.phase == Serving || l.phase == Sleeping || l.phase == Suspended
}
