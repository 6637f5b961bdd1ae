package accounting

import (
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// format1 is the part of a snapshot that holds statistics. Data format 1 kept some of them with the
// engine's pools, tasks and leases.
type format1 struct {
	Books State `json:"books"`
	Lines []struct {
		Debts  []*Debt `json:"debts"`
		Shadow *Tally  `json:"shadow"`
		Guard  *guard  `json:"guard"`
	} `json:"lines"`
	Tasks []struct {
		ID    work.TaskID `json:"id"`
		Shade shadowUsage `json:"shade"`
	} `json:"tasks"`
	Leases []struct {
		Task   work.TaskID `json:"task"`
		Called work.Time   `json:"called"`
	} `json:"leases"`
}

// migrate migrates a snapshot of format 1, and leaves a later one as it is.
func (old *format1) migrate(e *engine.Engine) {
	if len(old.Lines) == 0 || old.Lines[0].Shadow == nil {
		return
	}
	for i := range min(len(old.Books.Pools), len(old.Lines)) {
		p := &old.Books.Pools[i]
		line := old.Lines[i]
		p.Debts = line.Debts
		p.Shadow = line.Shadow
		p.Guard = line.Guard
	}
	open := map[work.TaskID]*entryState{}
	for i, x := range old.Books.Open {
		open[x.Task] = &old.Books.Open[i]
	}
	for _, t := range old.Tasks {
		if open[t.ID] == nil {
			continue
		}
		if mode, _ := e.Mode(e.Task(t.ID).Spec.Pool, ""); mode != work.Dynamic { // a dynamic pool keeps no estimate
			open[t.ID].Shadow = t.Shade
		}
	}
	for _, l := range old.Leases {
		if x := open[l.Task]; x != nil {
			x.ReclaimedAt = max(x.ReclaimedAt, l.Called)
		}
	}
}
