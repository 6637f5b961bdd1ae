package state

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// AnyTenant is the key of TaskStore.PurgedUntil for tasks whose tenants are not known.
const AnyTenant = ""

// restorePurgedUntil also reads snapshots of 0.9.0 and earlier, which do not say what was purged. Those releases purged
// the oldest tasks, and made an exception for arrays.
func (ts *TaskStore) restorePurgedUntil(s Snapshot) {
	ts.PurgedUntil = s.PurgedUntil
	const firstWithRemovals = 14 // Those leave no trace.
	if s.Version >= firstWithRemovals || len(s.PurgedUntil) > 0 || len(s.Tasks) == int(s.LastID) {
		return
	}
	until := s.Now
	if i := slices.IndexFunc(s.Ended, func(id work.TaskID) bool { return ts.Tasks[id].Array == 0 }); i >= 0 {
		until = ts.Tasks[s.Ended[i]].Ended
	}
	ts.notePurged(AnyTenant, until)
}

func (ts *TaskStore) notePurged(tenant string, ended work.Time) {
	if ts.PurgedUntil == nil {
		ts.PurgedUntil = map[string]work.Time{}
	}
	ts.PurgedUntil[tenant] = max(ts.PurgedUntil[tenant], ended)
}
