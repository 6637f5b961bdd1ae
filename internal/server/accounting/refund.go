package accounting

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// period is how a task's GPU time was classified before its last change. After a restart, that change can precede the
// report of an exit that was earlier.
type period struct {
	Utilisation Utilisation `json:"kind,omitempty"`
	Since       work.Time   `json:"since"`
}

// refund takes back what an attempt was charged since its real end, which was while no server was running.
func (lg *Ledger) refund(tenant string, ent *entry, ended work.Time) {
	p, now := lg.pools[ent.pool], lg.e.Now()
	var wholeGPUs int64 // A GPU that it had only a part of may have been in use by others.
	if n := int64(len(slices.Compact(slices.Sorted(slices.Values(ent.gpus))))); ent.Allocated == 1000*n {
		wholeGPUs = n
	}
	takeBack := func(k Utilisation, from, to work.Time) {
		p.updateShares(tenant, ent, now, func(a *Account, share allocation) {
			a.forEachDay(max(from, ended), to, func(d *Day, ms int64) {
				d.StaticBaseline[k] -= min(share.StaticBaseline*ms, d.StaticBaseline[k]) // See Account.reclassify.
				d.Allocated[k] -= min(share.Allocated*ms, d.Allocated[k])
				if a == &p.Total {
					d.OccupiedGPUMicros -= min(1000*wholeGPUs*ms, d.OccupiedGPUMicros)
				}
			})
		})
	}
	takeBack(ent.utilisation, ent.since, now)
	if ent.earlier != (period{}) {
		takeBack(ent.earlier.Utilisation, ent.earlier.Since, ent.since)
	}
	ent.since, ent.earlier = now, period{}
}
