package endpoint

import "github.com/gpupool/gpupool/internal/models/schedule"

// LearnedMemory holds the memory figures that were learned from a model's engines, for each GPU. Zero means unknown.
type LearnedMemory struct {
	MeasuredMiB    int64 `json:"measured_mib,omitempty"`  // in use while awake, without the KV cache that gpupool set
	MinKVMiB       int64 `json:"min_kv_mib,omitempty"`    // the engine refused to start with a smaller KV cache
	MaxKVMiB       int64 `json:"max_kv_mib,omitempty"`    // it ran out of memory with a larger KV cache
	OOMDeviceMiB   int64 `json:"too_small_mib,omitempty"` // it ran out of memory on a GPU or slice of this size, whatever was tried
	KVDemandTokens int   `json:"busy_tokens,omitempty"`   // KV cache demand of its requests and their conversation histories
}

// publishLearnedMemory passes the scheduler's current memory figures for a model to Model.OnMemoryLearned.
func (l *workerLink) publishLearnedMemory(ev schedule.EngineObserved) {
	m := l.e.modelOf(ev.EngineName)
	if m == nil || m.OnMemoryLearned == nil {
		return
	}
	memory, noRemedyLeft := l.e.Scheduler.Memory(m.Name)
	learned := LearnedMemory{
		MeasuredMiB:    memory.MeasuredMiB,
		MinKVMiB:       memory.MinKVMiB,
		MaxKVMiB:       memory.MaxKVMiB,
		KVDemandTokens: memory.KVDemandTokens,
	}

	// The device counts as too small only once the scheduler has tried every remedy, such as a smaller KV cache.
	if ev.OutOfMemory && noRemedyLeft {
		learned.OOMDeviceMiB = l.SliceMiB
	}
	m.OnMemoryLearned(learned)
}
