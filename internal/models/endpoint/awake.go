package endpoint

import (
	"cmp"
	"slices"
	"strconv"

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
				s := l.slots[status.Model]
				if s != nil && s.State == schedule.Awake && status.State == schedule.Awake && status.Changes == "" && (name == "" || name == s.Model) {
					all = append(all, AwakeEngine{Engine{URL: "http://127.0.0.1:" + strconv.Itoa(status.Port), Worker: l.ID.Task, Key: s.Key, Client: l.conn.HTTP}, s.Model})
				}
			}
		}
	})
	slices.SortFunc(all, func(a, b AwakeEngine) int { return cmp.Compare(a.Worker, b.Worker) })
	return all
}
