package accounting

import (
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// anyFormatSnapshot decodes the accounting data of a snapshot. Data format 1 stored some of that data with the engine's
// pools, tasks and leases; later formats store all of it in Ledger. The Shadow fields hold the estimated usage of a
// pool or task if the pool were in dynamic mode.
//
// The JSON keys are persisted, which is why they differ from the field names; do not rename them.
type anyFormatSnapshot struct {
	Ledger State `json:"books"`
	Pools  []struct {
		Loans  []*LoanBalance `json:"debts"`
		Shadow *Tally         `json:"shadow"`
		Guard  *thrashGuard   `json:"guard"`
	} `json:"lines"`
	Tasks []struct {
		ID     work.TaskID `json:"id"`
		Shadow shadowUsage `json:"shade"`
	} `json:"tasks"`
	Leases []struct {
		Task        work.TaskID `json:"task"`
		ReclaimedAt work.Time   `json:"called"`
	} `json:"leases"`
}

// migrate moves format 1's per-pool, per-task and per-lease data into old.Ledger. It does nothing for a later format.
func (old *anyFormatSnapshot) migrate(e *engine.Engine) {
	if len(old.Pools) == 0 || old.Pools[0].Shadow == nil {
		return
	}

	for i := range min(len(old.Ledger.Pools), len(old.Pools)) {
		p := &old.Ledger.Pools[i]
		oldPool := old.Pools[i]
		p.Loans = oldPool.Loans
		p.Shadow = oldPool.Shadow
		p.Guard = oldPool.Guard
	}

	entries := map[work.TaskID]*entryState{}
	for i, x := range old.Ledger.Entries {
		entries[x.Task] = &old.Ledger.Entries[i]
	}
	for _, t := range old.Tasks {
		if entries[t.ID] == nil {
			continue
		}
		if mode, _ := e.Mode(e.Task(t.ID).Spec.Pool, ""); mode != work.Dynamic { // a dynamic pool keeps no estimate
			entries[t.ID].Shadow = t.Shadow
		}
	}

	for _, l := range old.Leases {
		if x := entries[l.Task]; x != nil {
			x.ReclaimedAt = max(x.ReclaimedAt, l.ReclaimedAt)
		}
	}
}
