package accounting

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// mutations has a bug for each invariant. It corrupts the ledger after each fact of the given kind.
var mutations = []struct {
	invariant, bug string
	kind           string
	mutate         func(*Ledger, *pool, *entry)
	want           string
}{
	{"allocations match the engine", "a parked task is not held by a static site any more", "task.suspended", func(b *Ledger, p *pool, x *entry) {
		p.Total.adjust(x.utilisation, allocation{StaticBaseline: -1000}, b.e.Now())
	}, "is held and static would hold"},
	{"allocations match the engine", "a placement is booked for the tenant twice", "task.placed", func(b *Ledger, p *pool, x *entry) {
		p.tenant("a").adjust(x.utilisation, allocation{Allocated: 1}, b.e.Now())
	}, "tenant a holds"},
	{"allocations match the engine", "a freed GPU is taken to be in use", "part.freed", func(_ *Ledger, p *pool, _ *entry) { p.Total.OccupiedGPUs++ }, "GPUs is held"},
	{"kinds match the engine", "an idle task counts as busy", "task.use", func(b *Ledger, p *pool, x *entry) {
		if x.utilisation == Idle {
			p.updateAccounts("a", b.e.Now(), func(a *Account) { a.reclassify(x.allocation, Idle, Busy, b.e.Now(), b.e.Now()) })
		}
	}, "static would hold"},
	{"a pool's days are the sum of its tenants'", "a pool's time stands still", "task.placed", func(_ *Ledger, p *pool, _ *entry) {
		p.Total.At = p.Total.At.Add(time.Hour)
	}, "the tenants add up to"},
	{"a pool's days are the sum of its tenants'", "a placement is counted for the tenant alone", "task.placed", func(_ *Ledger, p *pool, _ *entry) {
		p.Total.Days[len(p.Total.Days)-1].Placed--
	}, "the tenants add up to"},
	{"no day holds more than a day can", "a peak is not kept", "part.freed", func(_ *Ledger, p *pool, _ *entry) {
		if a := &p.Total; len(a.Days) > 0 {
			a.Days[len(a.Days)-1].PeakStatic = 0
		}
	}, "exceeds its peak"},
	{"debts match the leases", "a borrower is counted twice", "task.placed", func(b *Ledger, p *pool, x *entry) {
		if x.borrowed["main"] > 0 {
			b.loanBalance("main", "rest").Milli += 1000
		}
	}, "has lent"},
	{"shadow totals match the tasks", "an idle task is parked too early", "task.use", func(_ *Ledger, p *pool, _ *entry) {
		for _, x := range p.shadow.pending {
			p.shadow.DynamicMilli -= x.usage.DynamicMilli
		}
	}, "the shadow of pool"},
	{"shadow totals match the tasks", "a removed task is still counted", "task.state", func(_ *Ledger, p *pool, x *entry) {
		if x.shadow.DynamicMilli == 0 {
			p.shadow.AllocatedMilli += 1000
		}
	}, "the shadow of pool"},
	{"a guard knows how many tasks its pool has", "one that is placed is counted twice", "task.placed", func(_ *Ledger, p *pool, _ *entry) {
		p.guard.Detector.LeasedTasks++
	}, "the guard of pool"},
	{"a guard knows how many tasks were woken", "one that is woken is not counted", "task.resumed", func(_ *Ledger, p *pool, _ *entry) {
		p.guard.Detector.Woken--
	}, "the guard of pool"},
	{"the ledger matches a recount", "idle time is counted from its judgement on", "", func(b *Ledger, _ *pool, x *entry) { x.since = b.e.Now() }, "from the facts"},
	{"the ledger matches a recount", "a second is counted twice", "part.freed", func(b *Ledger, p *pool, _ *entry) {
		p.updateAccounts("a", b.e.Now(), func(a *Account) { a.At -= work.Time(time.Second) })
	}, "from the facts"},
	{"the ledger matches a recount", "time ends at midnight", "task.placed", func(b *Ledger, p *pool, _ *entry) {
		for _, a := range p.Tenants {
			if n := len(a.Days); n > 1 {
				p.Total.Days[n-2].PeakOccupiedGPUs = 99
			}
		}
	}, "from the facts"},
}

// In random histories that cross midnight, the invariants hold after each event, and the final ledger equals an
// independent recount. Each mutation must be detected.
func TestRandomHistories(t *testing.T) {
	t.Parallel()
	n := uint64(300)
	if testing.Short() {
		n = 60
	}
	for seed := range n {
		if err := checkHistory(seed, nil); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
	for _, x := range mutations {
		t.Run(strings.ReplaceAll(x.invariant+": "+x.bug, " ", "_"), func(t *testing.T) {
			t.Parallel()
			other := error(nil)
			for seed := range uint64(200) {
				err := checkHistory(seed, func(b *Ledger, f engine.Fact) {
					id := engine.TaskOf(f)
					if e := b.tasks[id]; e != nil && (x.kind == "" || x.kind == f.Kind()) {
						x.mutate(b, b.pools[b.e.Task(id).Spec.Pool], e)
					}
				})
				if err != nil && strings.Contains(err.Error(), x.want) {
					t.Logf("reported by history %d: %.200s", seed+1, err)
					return
				}
				if err != nil {
					other = err
				}
			}
			t.Errorf("no history reports %q; the last other report: %v", x.want, other)
		})
	}
}
