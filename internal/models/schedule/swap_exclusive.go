package schedule

import (
	"slices"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// A user may say that one model unloads others (Model.Unloads), as llama-swap's groups do. The reason may be host memory,
// power or speed, so it holds for the whole host, however much GPU memory is free.

// unloads reports whether an engine must leave its GPUs before the model is awake on the same host.
func (m *model) unloads(e *engine) bool {
	return e.model.Name != m.Name && slices.Contains(m.current.Unloads, e.model.Name) && !e.pinned()
}

// addRivals makes victims of the engines that the waiting model unloads. It reports false if one cannot leave now.
func (s *victimSelector) addRivals(waiting waitingModel, p *wakeup) bool {
	m := waiting.model
	if len(m.Unloads) == 0 && !waiting.background {
		return true
	}
	for e := range p.engine.worker.hostMemory.machine.engines {
		switch {
		case e == p.engine || e.Desired() != phase.Awake && e.Settled():
		case waiting.background && !m.hasReadyEngine() && (m.unloads(e) || e.model.unloads(p.engine)):
			return false
		case m.unloads(e) && e.Desired() != phase.Awake:
			p.awaitsRivals = true
		case m.unloads(e):
			v, ok := s.asVictim(e, waiting, p)
			if !ok {
				return false
			}
			// A suspended start would keep its memory, so one that requests wait for is finished first.
			if !e.Started() {
				v.mustStop, v.freesMiB, v.awaitsEvent = true, e.gpu.MiB(), !s.mayAbandon(e)
			}
			p.victims, p.awaitsRivals = append(p.victims, v), true
			p.startAt, p.awaitsEvent = max(p.startAt, v.availableAt), p.awaitsEvent || v.awaitsEvent
		}
	}
	return true
}

// whyDisplaced names the setting wherever it applies, since no amount of GPU memory would then have kept the victim.
func (v victim) whyDisplaced(waiting *model, needMiB int64) event.Reason {
	if waiting.unloads(v.engine) {
		return event.Because(event.Unloads, "the other model's setting unloads names it")
	}
	return event.Because(event.GPUMemory, "%d MiB of GPU memory were needed, and it frees %d", needMiB, v.freesMiB)
}
