package endpoint

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/models/schedule"
)

// AwakeEngine is an engine that can answer now.
type AwakeEngine struct {
	Engine
	Model string
}

// AwakeEngines lists the awake engines of a model, or of all models if name is "". The scheduler is not
// told, so they may sleep or stop at any time.
func (e *Endpoint) AwakeEngines(name string) (all []AwakeEngine) {
	e.read(func() {
		for _, l := range e.workers { // order: sorted below
			for _, status := range l.report.Engines {
				s, model := l.slots[status.Model], schedule.ModelOf(status.Model)
				if s != nil && s.State == schedule.Awake && status.State == schedule.Awake && status.Changes == "" && (name == "" || name == model) {
					all = append(all, AwakeEngine{l.address(s, l.conn.HTTP), model})
				}
			}
		}
	})
	slices.SortStableFunc(all, func(a, b AwakeEngine) int { return cmp.Compare(a.Worker, b.Worker) })
	return all
}
