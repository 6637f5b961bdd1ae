package schedule

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// Ledger is a snapshot of one worker's memory accounting. GPU figures are per device. ReservedMiB is the memory
// reserved for engines on the fullest device.
type Ledger struct {
	Worker                           event.WorkerID
	CapacityMiB, ReservedMiB         int64 // both 0 if the worker's memory is unknown
	HostCapacityMiB, HostReservedMiB int64
	DeviceReservedMiB                []int64
	Engines                          []Entry
}

// Entry is one engine in a Ledger.
type Entry struct {
	Model                    string
	Name                     string // see ModelOf
	FirstDevice, DeviceCount int    // see SetEngineState
	OffloadMiB               int64
	State, Desired           phase.State // the reported and the desired state
	OnDisk                   bool        // see EngineObserved
	GPUMiB, HostMiB          int64

	// Measured values, or estimates where nothing has been measured yet.
	event.Abilities
	Times               cost.Times
	AwakeMiB, AsleepMiB int64
	KVTokens            int

	// For a sleeping engine: how long a request that arrived now would wait, and which models would
	// leave the GPU for it.
	Switch    time.Duration
	Displaces []string
}

// Ledgers returns the ledgers of all workers. It changes nothing.
func (s *Scheduler) Ledgers() (all []Ledger) {
	defer func(next work.Time) { s.nextTick = next }(s.nextTick) // Undo the ticks that wakeupFor requests.
	for _, w := range s.workers {
		l := Ledger{Worker: w.ID, CapacityMiB: w.UsableGPUMiB, HostCapacityMiB: w.hostMemory.capacityMiB}
		free, _ := w.hostMemory.Free(0)
		l.HostReservedMiB = -free
		l.DeviceReservedMiB = make([]int64, len(w.devices))
		for _, e := range w.engines {
			x := Entry{
				Model:       e.model.Name,
				Name:        e.name,
				FirstDevice: e.firstDevice,
				DeviceCount: e.gpuCount,
				OffloadMiB:  e.offloadMiB,
				State:       e.State(),
				Desired:     e.Desired(),
				HostMiB:     e.host.MiB(),
				OnDisk:      e.onDisk(),
				Abilities:   e.Abilities,
				Times:       e.model.timesOn(w),
				AwakeMiB:    e.awakeMiB,
				AsleepMiB:   e.asleepMiB,
				KVTokens:    e.model.Memory.Tokens(e.kvMiB),
			}
			if e.CanRestOnDisk {
				x.Times.Reload = e.diskWakeTime()
			}
			if w.UsableGPUMiB > 0 {
				x.GPUMiB = e.gpu.MiB()
			}
			if e.Desired() == phase.Asleep {
				// Work out a wakeup for an imaginary request, without executing it.
				p := s.wakeupFor(waitingModel{model: e.model.current, due: s.now.Add(e.model.TTFT)}, e, false /* isNew */)
				if p != nil {
					x.Switch = p.readyAt().Sub(s.now)
					for _, v := range p.victims {
						x.Displaces = append(x.Displaces, v.model.Name)
					}
				}
			}
			for i := range e.gpuCount {
				l.DeviceReservedMiB[e.firstDevice+i] += x.GPUMiB
			}
			l.Engines = append(l.Engines, x)
		}
		l.ReservedMiB = slices.Max(l.DeviceReservedMiB)
		all = append(all, l)
	}
	return all
}
