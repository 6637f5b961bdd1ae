package serving

import (
	"cmp"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// MeasuredModel builds a latency profile from a real model's prefill and decode step times, measured without other
// load.
func MeasuredModel(name string, o Objectives, prefill time.Duration, promptTokens int, step time.Duration) Model {
	const batchCost = 0.01 // fraction of a step that each extra request adds, as in Aegaeon's profiles
	return Model{Name: name, ttft: o.TTFT, itl: o.ITL, Prefill: latencyFit{perToken: prefill.Seconds() / float64(promptTokens)},
		Decode: latencyFit{base: max(step.Seconds(), 1e-6) * (1 - batchCost), perRequest: step.Seconds() * batchCost}}
}

// Predict simulates traffic on a replica of a real server's state: its workers, and its engines with their placement,
// memory sizes and sleep and wake times. workers is the server's report on each worker. Models are matched by name.
func Predict(t *Traffic, workers []apitype.ModelGPU) (Score, error) {
	const kvMiB = 256 // Arbitrary: the server reports the KV cache in tokens, and KVBytesPerToken is scaled to match.
	byName, costs := map[string]int{}, Costs{NoPause: true}
	for i, m := range t.Models {
		byName[m.Name] = i
	}
	engines := make([][]schedule.SetEngineState, len(workers))
	for g, worker := range workers {
		for _, e := range worker.Engines {
			i, replayed := byName[e.Model]
			if !replayed || e.State == string(schedule.Cold) {
				continue
			}
			m := &t.Models[i]
			m.Memory = cost.Model{
				Sizable:  true,
				Sleeps:   true,
				Devices:  cmp.Or(e.Devices, len(worker.Devices), 1),
				LimitMiB: cmp.Or(e.AwakeMiB, worker.CapacityMiB*2/3),
			}
			m.Memory.MeasuredMiB = max(m.Memory.LimitMiB-kvMiB, 1)
			m.Memory.KVBytesPerToken = max(int64(m.devices()*kvMiB<<20/cmp.Or(e.KVTokens, 1<<30)), 1)
			m.asleepGPUMiB = max(e.AsleepMiB, 1)
			m.times = &cost.Times{
				Start:      cost.ColdStart,
				Sleep:      seconds(e.SleepS),
				FirstSleep: seconds(e.SleepS),
				Wake:       seconds(e.WakeS),
			}
			run := schedule.SetEngineState{
				Worker:     schedule.WorkerID(g + 1),
				Model:      schedule.EngineName(engineName(i), len(engines[g])),
				Device:     e.Device,
				KVMiB:      kvMiB,
				OffloadMiB: e.OffloadMiB,
			}
			engines[g] = append(engines[g], run)
			costs.NoPause = costs.NoPause && !e.Pauses
		}
	}
	for i, m := range t.Models {
		if t.base(i) == i && m.times == nil {
			return Score{}, fmt.Errorf("model %s has no engine that is awake or asleep, so its size and times are unknown", m.Name)
		}
	}
	p := newCluster(t, costs, Objectives{TTFT: time.Minute, ITL: time.Second}, schedule.New(schedule.Config{WorkerIdleTimeout: 1 << 60, NoPrewarm: true}))
	for g, worker := range workers {
		w := p.addWorker(schedule.WorkerID(g+1), worker.Host, max(len(worker.Devices), 1))
		w.HostMiB = worker.HostCapacityMiB
		w.DeviceMiB = worker.CapacityMiB
		w.GPUMiB = worker.CapacityMiB
		for _, run := range engines[g] {
			w.Engines = append(w.Engines, p.addSleepingEngine(run))
		}
		p.send(w.WorkerUpdated)
	}
	return p.run(), nil
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
