package serving

import (
	"cmp"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// MeasuredModel builds a latency profile from a real model's prefill and decode step times, measured without other
// load.
func MeasuredModel(name string, o Objectives, prefill time.Duration, promptTokens int, step time.Duration) Model {
	const batchCost = 0.01 // fraction of a step that each extra request adds, as in Aegaeon's profiles
	return Model{
		Name:    name,
		TTFT:    o.TTFT,
		ITL:     o.ITL,
		Prefill: latencyFit{perToken: prefill.Seconds() / float64(promptTokens)},
		Decode:  latencyFit{base: max(step.Seconds(), 1e-6) * (1 - batchCost), perRequest: step.Seconds() * batchCost},
	}
}

// Predict simulates traffic on a copy of a real server's state: its workers, and its engines with their placement,
// memory sizes and sleep and wake times. workers is the server's report on each worker. Models are matched by name.
func Predict(t *Traffic, workers []apitype.ModelGPU) (Score, error) {
	const kvMiB = 256 // Arbitrary: the server reports the KV cache in tokens, and KVBytesPerToken is scaled to match.
	byName := map[string]int{}
	config := ClusterConfig{NoPause: true} // It is cleared below if any real engine can pause its requests to sleep.
	for i, m := range t.Models {
		byName[m.Name] = i
	}

	// First derive each model's sizes and times from its real engines.
	engines := make([][]event.SetEngineState, len(workers))
	pausePassed := map[pauseSubject]bool{}
	for workerIndex, worker := range workers {
		for _, e := range worker.Engines {
			i, inTraffic := byName[e.Model]
			if !inTraffic || e.State == string(phase.Cold) {
				continue
			}
			m := &t.Models[i]
			m.Memory = cost.Model{
				WeightsMiB:       e.WeightsMiB,
				CanSetKVSize:     true,
				Python:           true,
				CanSleep:         true,
				Devices:          cmp.Or(e.Devices, len(worker.Devices), 1),
				DeclaredLimitMiB: cmp.Or(e.AwakeMiB, worker.CapacityMiB*2/3), // If its size is unknown, assume that only one fits.
			}
			m.Memory.MeasuredMiB = max(m.Memory.DeclaredLimitMiB-kvMiB, 1)
			m.Memory.KVBytesPerToken = max(int64(m.devices()*kvMiB<<20/cmp.Or(e.KVTokens, 1<<30)), 1) // unknown counts as unlimited
			m.applyMeasured(e)
			if e.WeightsMiB == 0 { // It has made its copy, and keeps it.
				m.times.FirstSleep = m.times.Sleep
			}
			config.ReloadPerGiB = max(config.ReloadPerGiB, ReloadPerGiB(e))
			command := event.SetEngineState{
				Worker:      event.WorkerID(workerIndex + 1),
				EngineName:  event.EngineName(engineName(i), len(engines[workerIndex])),
				FirstDevice: e.Device,
				KVMiB:       kvMiB,
				OffloadMiB:  e.OffloadMiB,
				ToDisk:      e.OnDisk || e.HostMiB-e.OffloadMiB < e.WeightsMiB, // An awake engine may have no copy either.
			}
			engines[workerIndex] = append(engines[workerIndex], command)
			if e.Pauses {
				config.NoPause = false
				pausePassed[pauseSubject{model: m, hostCache: e.OffloadMiB > 0}] = true
			}
		}
	}
	for i, m := range t.Models {
		if t.base(i) == i && m.times == nil { // A LoRA adapter needs no engine of its own.
			return Score{}, fmt.Errorf("model %s has no engine that is awake or asleep, so its size and times are unknown", m.Name)
		}
	}

	// Then rebuild the workers with those engines asleep. The huge idle timeout keeps workers from being released.
	simulation := newCluster(t, config, Objectives{TTFT: time.Minute, ITL: time.Second},
		schedule.New(schedule.Config{WorkerIdleTimeout: 1 << 60, NoPrewarm: true}))
	simulation.pausePassed = pausePassed
	for workerIndex, worker := range workers {
		w := simulation.addWorker(event.WorkerID(workerIndex+1), worker.Host, max(len(worker.Devices), 1))
		w.HostMiB = worker.HostCapacityMiB
		w.DeviceMiB = worker.CapacityMiB
		w.UsableGPUMiB = worker.CapacityMiB
		for _, command := range engines[workerIndex] {
			w.Engines = append(w.Engines, simulation.addSleepingEngine(command))
		}
		simulation.send(w.WorkerUpdated)
	}
	return simulation.run(), nil
}

// ReloadPerGiB returns the speed at which a real engine wakes from disk, or 0 if it cannot.
func ReloadPerGiB(e apitype.ModelEngine) time.Duration {
	return work.Seconds(e.ReloadS * 1024 / float64(max(e.WeightsMiB, 1)))
}
