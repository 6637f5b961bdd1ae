package accounting

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// TestHoursCountForTheTeamOfTheirTime draws changes of team across restarts and midnight, and adds up what the leases hold.
func TestHoursCountForTheTeamOfTheirTime(t *testing.T) {
	for seed := range uint64(20) {
		r, d := rand.New(rand.NewPCG(seed, 7)), newFixture(t).hosts(mixedHost())
		d.now = noon.Add(11 * time.Hour)
		for _, team := range []string{"team/x", "team/y"} {
			d.do(engine.ChangeQuota{Values: work.Tenant{Name: team}})
		}
		want, got := map[string]int64{}, map[string]int64{}
		for range 80 {
			wait := time.Duration(1+r.IntN(200)) * time.Second
			for _, l := range d.e.Leases() {
				for _, part := range l.Parts {
					if milli := int64(part.Milli() + 1000*len(l.Claim.EmptyGPUs)); milli > 0 {
						want[l.Tenant()+" in "+d.e.TeamOf(l.Tenant())] += milli * wait.Milliseconds()
					}
				}
			}
			d.after(wait).actOnMixedHost(r)
			if r.IntN(5) == 0 {
				joins := work.Tenant{Name: []string{"a", "b"}[r.IntN(2)], Team: []string{"", "x", "y"}[r.IntN(3)]}
				d.do(engine.ChangeQuota{Values: joins, Fields: []work.QuotaField{work.FieldTeam}})
			}
		}
		for _, tenant := range d.b.Days(0, 1<<30)[0].Tenants {
			placed := Sum(tenant.Days).Placed
			for team, days := range tenant.Teams { // map order is irrelevant: sums
				placed -= Sum(days).Placed
				if held := Sum(days).Allocated.Sum(); held > 0 {
					got[tenant.Tenant+" in "+team] = held
				}
			}
			if placed != 0 {
				t.Errorf("seed %d: %d placements of %s are in no row", seed, placed, tenant.Tenant)
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("seed %d (-want +got):\n%s", seed, diff)
		}
	}
}
