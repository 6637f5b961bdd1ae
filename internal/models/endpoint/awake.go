package endpoint

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// AwakeEngines lists the awake engines of a model, or of all models if name is "". The scheduler is not
// told, so they may sleep or stop at any time.
func (e *Endpoint) AwakeEngines(name string) (all []Engine) {
	e.runInLoopAndWait(func() { all = e.awakeEngines(name) })
	return all
}

func (e *Endpoint) awakeEngines(name string) (all []Engine) {
	for _, l := range e.workers { // map order is irrelevant: sorted below
		for _, status := range l.report.Engines {
			s := l.slots[status.ReplicaName]
			if s.isAwake(status) && (name == "" || name == event.ModelOf(s.ReplicaName)) {
				all = append(all, l.address(s, l.conn.HTTP))
			}
		}
	}
	slices.SortStableFunc(all, func(a, b Engine) int { return cmp.Compare(a.Worker, b.Worker) })
	return all
}

// isAwake reports whether there is an engine that can answer now, and is meant to stay awake.
func (s *engineSlot) isAwake(status protocol.Status) bool {
	return s != nil && s.State == phase.Awake && status.Phase() == phase.Serving && s.port != 0
}
