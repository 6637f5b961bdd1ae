package serving

import (
	"cmp"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// Measured describes a real model by the times that it took with a GPU to itself.
func Measured(name string, o Objectives, prefill time.Duration, promptTokens int, step time.Duration) Model {
	const batchCost = 0.01 // of a step for each further request, as in the published profiles
	return Model{Name: name, ttft: o.TTFT, itl: o.ITL, Prefill: latencyFit{perToken: prefill.Seconds() / float64(promptTokens)},
		Decode: latencyFit{base: max(step.Seconds(), 1e-6) * (1 - batchCost), perRequest: step.Seconds() * batchCost}}
}

// Predict plays traffic on a copy of a real server: its workers, and its engines with their places, sizes and
// switch times. The models of the traffic are found there by name.
func Predict(t *Traffic, ledgers []apitype.ModelGPU) (Score, error) {
	const kvMiB = 256 // The ledger gives the cache in tokens, so any size serves to carry that.
	byName, costs := map[string]int{}, Costs{NoPause: true}
	for i, m := range t.Models {
		byName[m.Name] = i
	}
	engines := make([][]schedule.Run, len(ledgers))
	for g, l := range ledgers {
		for _, e := range l.Engines {
			i, replayed := byName[e.Model]
			if !replayed || e.State == string(schedule.Cold) {
				continue
			}
			m := &t.Models[i]
			m.Memory = cost.Model{
				Sizable:  true,
				Sleeps:   true,
				Devices:  cmp.Or(e.Devices, len(l.Devices), 1),
				LimitMiB: cmp.Or(e.AwakeMiB, l.CapacityMiB*2/3),
			}
			m.Memory.MeasuredMiB = max(m.Memory.LimitMiB-kvMiB, 1)
			m.Memory.KVBytesPerToken = max(int64(m.devices()*kvMiB<<20/cmp.Or(e.KVTokens, 1<<30)), 1)
			m.residueMiB = max(e.AsleepMiB, 1)
			m.times = &cost.Times{
				Start:      cost.ColdStart,
				Sleep:      seconds(e.SleepS),
				FirstSleep: seconds(e.SleepS),
				Wake:       seconds(e.WakeS),
			}
			run := schedule.Run{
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
	p := newCluster(t, costs, Objectives{TTFT: time.Minute, ITL: time.Second}, schedule.New(schedule.Config{Keep: 1 << 60, NoPrewarm: true}))
	for g, l := range ledgers {
		w := p.addWorker(schedule.WorkerID(g+1), l.Host, max(len(l.Devices), 1))
		w.HostMiB = l.HostCapacityMiB
		w.DeviceMiB = l.CapacityMiB
		w.GPUMiB = l.CapacityMiB
		for _, run := range engines[g] {
			w.Engines = append(w.Engines, p.addSleeper(run))
		}
		p.send(w.Worker)
	}
	return p.run(), nil
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
