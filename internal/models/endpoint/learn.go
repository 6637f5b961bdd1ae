package endpoint

import "github.com/gpupool/gpupool/internal/models/schedule"

// Lesson is what a model's engines have shown about its memory, on each GPU. Zero means nothing yet.
type Lesson struct {
	MeasuredMiB int64 `json:"measured_mib,omitempty"`  // see cost.Model
	MinKVMiB    int64 `json:"min_kv_mib,omitempty"`    // as above
	MaxKVMiB    int64 `json:"max_kv_mib,omitempty"`    // as above
	TooSmallMiB int64 `json:"too_small_mib,omitempty"` // it ran out of memory on a GPU or slice of this size, whatever was tried
	BusyTokens  int   `json:"busy_tokens,omitempty"`   // see cost.Model
}

// reportLesson passes on what the scheduler has made of an engine's report.
func (l *link) reportLesson(ev schedule.Engine) {
	m := l.e.modelOf(ev.Model)
	if m == nil || m.Learn == nil {
		return
	}
	memory, failing := l.e.Scheduler.Memory(m.Name)
	lesson := Lesson{MeasuredMiB: memory.MeasuredMiB, MinKVMiB: memory.MinKVMiB, MaxKVMiB: memory.MaxKVMiB, BusyTokens: memory.BusyTokens}
	if ev.OutOfMemory && failing {
		lesson.TooSmallMiB = l.SliceMiB
	}
	m.Learn(lesson)
}
