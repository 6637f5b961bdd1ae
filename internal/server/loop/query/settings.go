package query

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// ExemptFromTimeLimit lists the unfinished tasks to which their pool's max_run does not apply. It scans all tasks.
func (r Reader) ExemptFromTimeLimit() (ids []work.TaskID) {
	st := r.lock()
	defer st.Unlock()
	for _, t := range st.Tasks() {
		if t.Spec.RuntimeLimitExempt && !t.HasEnded() {
			ids = append(ids, t.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

// TenantDefaults returns the default quotas. Their name is empty if there are none.
func (r Reader) TenantDefaults() work.Tenant {
	st := r.lock()
	defer st.Unlock()
	return st.TenantDefaults()
}
