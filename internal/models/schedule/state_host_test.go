package schedule

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestEvictionsSatisfyPodAndMachine(t *testing.T) {
	// The machine is full with three engines of 10 MiB. Only c is in the pod, and it would be evicted last.
	own, other := &worker{}, &worker{}
	machine := &hostMemoryLedger{capacityMiB: 30, workers: []*worker{other, own}}
	asleep := func(name string, w *worker) *engine {
		e := &engine{name: name, model: newModel(event.Model{}), slot: slot{worker: w}}
		e.Enter(1, phase.Sleeping)
		e.book(0, 10)
		e.host.Join(&machine.Ledger)
		return e
	}
	other.engines = []*engine{asleep("a", other), asleep("b", other)}
	own.engines = []*engine{asleep("c", own)}
	for name, c := range map[string]struct {
		podMiB, wantedMiB int64
		victims           string
		enough            bool
	}{
		"only the machine is short": {20, 10, "a", true},
		"one engine relieves both":  {15, 10, "c", true},
		"the machine needs more":    {20, 20, "ca", true},
		"the pod is too small":      {15, 20, "c", false},
	} {
		pod := &hostMemoryLedger{capacityMiB: c.podMiB, workers: []*worker{own}, machine: machine}
		own.engines[0].host.Join(&pod.Ledger)
		victims, enough := pod.evictions(c.wantedMiB, 0, func(*engine) bool { return true })
		var names []byte
		for _, e := range victims {
			names = append(names, e.name...)
		}
		unittest.Equal(t, name+": victims", string(names), c.victims)
		unittest.Equal(t, name+": enough", enough, c.enough)
	}
}
