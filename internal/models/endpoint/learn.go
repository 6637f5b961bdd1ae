package endpoint

import "github.com/gpupool/gpupool/internal/models/schedule"

// LearnedMemory holds the memory figures that were learned from a model's engines, for each GPU. Zero means unknown.
type LearnedMemory struct {
	MeasuredMiB int64 `json:"measured_mib,omitempty"`  // see cost.Model
	MinKVMiB    int64 `json:"min_kv_mib,omitempty"`    // as above
	MaxKVMiB    int64 `json:"max_kv_mib,omitempty"`    // as above
	TooSmallMiB int64 `json:"too_small_mib,omitempty"` // it ran out of memory on a GPU or slice of this size, whatever was tried
	BusyTokens  int   `json:"busy_tokens,omitempty"`   // see cost.Model
}

// publishLearnedMemory passes the scheduler's current memory figures for a model to Model.OnMemoryLearned.
func (l *workerLink) publishLearnedMemory(ev schedule.EngineObserved) {
	m := l.e.modelOf(ev.Model)
	if m == nil || m.OnMemoryLearned == nil {
		return
	}
	memory, failing := l.e.Scheduler.Memory(m.Name)
	learned := LearnedMemory{MeasuredMiB: memory.MeasuredMiB, MinKVMiB: memory.MinKVMiB, MaxKVMiB: memory.MaxKVMiB, BusyTokens: memory.BusyTokens}
	if ev.OutOfMemory && failing {
		learned.TooSmallMiB = l.SliceMiB
	}
	m.OnMemoryLearned(learned)
}
