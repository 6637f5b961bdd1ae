package endpoint

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// A class's fallback classes are the other classes whose workers can run its models. A leftover worker is one whose own
// class has lost its last model. It remains a fallback while other models run on it, so that they are not restarted.

// describeModels computes each class's fallback classes, and returns the models as the scheduler needs them.
func (e *Endpoint) describeModels() (changed event.ModelsChanged) {
	leftover, inUse := map[string][]*workerLink{}, map[string]bool{}
	for _, l := range e.workers { // map order is irrelevant: all workers of a class must suit a model
		if l.isLeftover() {
			leftover[l.Class] = append(leftover[l.Class], l)
			inUse[l.Class] = inUse[l.Class] || l.hasGuest()
		}
	}

	e.fallbackClasses = map[string][]string{}
	for class, m := range e.classes { // map order is irrelevant: each has its own list
		var fallbacks []string
		for name, owner := range e.classes { // map order is irrelevant: sorted below
			if name != class && m.Scheduling.CanRunOnWorkersOf(&owner.Scheduling) {
				fallbacks = append(fallbacks, name)
			}
		}
		for name, workers := range leftover { // map order is irrelevant: sorted below
			if inUse[name] && !slices.ContainsFunc(workers, func(l *workerLink) bool { return !l.suits(m) }) {
				fallbacks = append(fallbacks, name)
			}
		}
		if slices.Sort(fallbacks); fallbacks != nil {
			e.fallbackClasses[class] = fallbacks
		}
	}

	for _, name := range slices.Sorted(maps.Keys(leftover)) {
		if inUse[name] {
			changed.Leftover = append(changed.Leftover, leftover[name][0].ownClass().ForScheduler())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(e.models)) {
		x := e.models[name].Scheduling.Model
		x.FallbackClasses = e.fallbackClasses[x.Class.Name]
		changed.All = append(changed.All, x)
	}
	return changed
}

func (l *workerLink) isLeftover() bool {
	if l.registered {
		l.classify() // It may join another class.
	}
	return l.registered && l.e.classes[l.Class] == nil
}

// hasGuest reports whether the worker has an engine of an unchanged model, or of one that could use it until now. A model
// that has merely asked for a smaller worker does not keep its old one.
func (l *workerLink) hasGuest() bool {
	for name, s := range l.slots { // map order is irrelevant: any will do
		if m := l.e.modelOf(name); m != nil && s.State != phase.Cold && (s.Launch == m.Launching.Launch || l.serves(m.Scheduling.Class.Name)) {
			return true
		}
	}
	return false
}

// suits is CanRunOnWorkersOf for a leftover worker, whose own GPUs stand for those of its class.
func (l *workerLink) suits(m *resolve.Model) bool {
	class := l.ownClass()
	owner := resolve.Scheduling{Workers: class, Class: class.ForScheduler(), GPUIndexes: l.indexes(), Hosts: m.Scheduling.Hosts}
	for _, g := range l.GPUs {
		owner.GPUKinds = append(owner.GPUKinds, g.Kind)
	}
	return m.Scheduling.CanRunOnWorkersOf(&owner)
}

func (l *workerLink) ownClass() (c resolve.Class) {
	_ = json.Unmarshal([]byte(l.Class), &c) // A bad label matches no class.
	return c
}
