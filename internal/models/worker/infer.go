package worker

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
)

// NVML does not always name an engine's processes. It may show the PIDs of another namespace or no memory by process,
// and the engine may run under a daemon, or use no GPU. Such unnamed engines are charged what their GPU's used memory
// has grown by, beyond the named ones.

// noiseMiB is less than any CUDA context takes.
const noiseMiB = 64

// inferredKey selects an unnamed engine's memory in one state, on one device.
type inferredKey struct {
	state  phase.State
	device string
}

// inferMemory sets the GPU memory of unnamed engines. It needs a sample during which no engine changed its state, apart
// from justChanged, which may be nil. On a shared GPU, the changes may be those of other tasks.
func (w *worker) inferMemory(s sample, justChanged *replica) {
	running := slices.DeleteFunc(w.sortedReplicas(), func(r *replica) bool { return r.process == nil })
	if w.limitMiB() > 0 || len(s.devices) == 0 || slices.ContainsFunc(w.sortedReplicas(), func(r *replica) bool {
		return r.process != nil && r.ChangingTo != "" || r != justChanged && r.changedAt.After(s.began)
	}) {
		return
	}
	slices.SortFunc(running, func(a, b *replica) int { return b.changedAt.Compare(a.changedAt) })
	if w.foreignMiB == nil {
		w.foreignMiB = map[string]int64{}
	}
	held := map[*replica]int64{}
	for _, d := range s.devices {
		if d.UsedMiB == 0 && len(d.ByPID) > 0 { // NVML does not know the used memory either.
			return
		}
		rest := d.UsedMiB
		var unnamed []*replica
		for _, r := range running {
			for _, pid := range *cmp.Or(r.process.knownPIDs.Load(), new([]int)) {
				rest -= d.ByPID[pid]
			}
			if isOn(d, s.devices, r.spec.Placement) && !r.process.named.Load() && !r.checkpointed {
				unnamed = append(unnamed, r)
			}
		}
		if unnamed == nil || rest < w.foreignMiB[d.ID] {
			w.foreignMiB[d.ID] = rest
		}
		divide(rest-w.foreignMiB[d.ID], d.ID, unnamed)
		for _, r := range unnamed {
			held[r] = max(held[r], r.inferredMiB[inferredKey{r.State, d.ID}])
		}
	}
	for r, mib := range held { // map order is irrelevant: the iterations are independent
		if mib >= noiseMiB {
			r.GPUMiB = mib
		} else if r.ready && !r.process.kind.MustFitGPU {
			r.GPUMiB = cost.NoGPUMiB
		}
	}
}

// divide charges a device's memory to its unnamed engines, which are ordered from the one that changed last. Each keeps
// what it had in its present state. The remainder goes to those that are new to their state, by their planned sizes.
// Without such engines, it goes to the one that woke last, which has most likely allocated it for its requests.
func divide(mib int64, device string, engines []*replica) {
	weights, total := map[*replica]int64{}, int64(0)
	for _, r := range engines {
		had, known := r.inferredMiB[inferredKey{r.State, device}]
		mib -= had
		if !known {
			weights[r] = cost.AsleepOverheadMiB
			if r.State == phase.Awake {
				weights[r] = max(r.want.GPUMiB, weights[r])
			}
			total += weights[r]
		}
	}
	if total == 0 && engines != nil {
		lastAwake := slices.IndexFunc(engines, func(r *replica) bool { return r.State == phase.Awake })
		weights[engines[max(lastAwake, 0)]], total = 1, 1
	}
	for r, weight := range weights { // map order is irrelevant: the iterations are independent
		key := inferredKey{r.State, device}
		r.inferredMiB[key] = max(r.inferredMiB[key]+mib*weight/total, 0)
	}
}
