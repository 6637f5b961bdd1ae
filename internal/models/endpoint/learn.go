package endpoint

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// publishLearnedMemory passes the scheduler's current memory figures for a model to Options.OnLearned.
func (l *workerLink) publishLearnedMemory(ev event.EngineObserved) {
	m := l.e.modelOf(ev.EngineName)
	if m == nil || l.e.OnLearned == nil {
		return
	}
	memory, noRemedyLeft := l.e.Scheduler.Memory(m.Name)
	learned := catalog.LearnedMemory{
		MeasuredMiB:    memory.MeasuredMiB,
		MinKVMiB:       memory.MinKVMiB,
		MaxKVMiB:       memory.MaxKVMiB,
		KVDemandTokens: memory.KVDemandTokens,
		ContextLimit:   memory.ContextLimit,
	}
	if status := statusOf(l.report, ev.EngineName); status.Launch == m.Launching.Launch { // The engine may be of an earlier revision.
		learned.CannotSleep = status.CannotSleep
		learned.CannotRestOnDisk, learned.CopyOnceFailure = status.CannotRestOnDisk, status.CopyOnceFailure
		learned.Fallbacks = learned.Fallbacks.With(status.Fallback)
		status.PauseCheck.GPUKind = l.GPUKind
		learned.PauseChecks = learned.PauseChecks.With(status.PauseCheck)
		learned.Route, learned.ContextTokens = status.Probed.Route, status.Probed.ContextTokens
		if !m.Unproven && m.AnsweredRoute == "" { // No probe has told, so its clients' route stands in.
			learned.Route = cmp.Or(learned.Route, l.e.answers[m.Name].route)
		}
	}

	// The device counts as too small only once the scheduler has tried every remedy, such as a smaller KV cache.
	if memory.SplitsLayers && l.SliceMiB == l.DeviceMiB {
		learned.OOMDeviceMiB = l.provedTooSmallMiB(ev, noRemedyLeft)
	} else if ev.OutOfMemory && noRemedyLeft && !cost.Crowded(l.report.GPUMiB, l.SliceMiB) {
		learned.OOMDeviceMiB = l.SliceMiB
	}
	l.e.OnLearned(m, learned)
}
