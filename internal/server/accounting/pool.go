package accounting

import (
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// pool is the accounting state of one pool.
type pool struct {
	Began          work.Time // when accounting started
	Total          Account
	Tenants        map[string]*Account
	ExceededStatic bool                    // a task has held more than the whole GPUs of its static allocation
	keptFrom       int                     // the day before which an earlier release has pruned; 0 if it has not
	slicesOnGPU    map[int]int             // number of this pool's slices on each GPU
	loanBalances   map[string]*LoanBalance // GPUs lent to other pools, by borrower
	shadow         shadow                  // estimates the GPUs needed if idle tasks lent theirs (dynamic mode)
	guard          thrashGuard             // can make a thrashing pool fall back to static mode

	formerBegan work.Time     // see moveBeginning
	repeated    time.Duration // by how much the clock was set back in all, which makes some days longer
	pruneFrom   work.Time     // the date may be wrong until then

	teamOf func(tenant string) string // nil if nobody has a team

	mode        work.PoolMode // the effective mode
	tenantModes map[string]work.PoolMode
	elastic     work.PoolElastic
}

func newPool(began work.Time) *pool {
	return &pool{Began: began, Tenants: map[string]*Account{}, slicesOnGPU: map[int]int{}, loanBalances: map[string]*LoanBalance{}}
}

// tenant returns a tenant's account, and creates it if necessary.
func (p *pool) tenant(name string) *Account {
	a := p.Tenants[name]
	if a == nil {
		a = &Account{}
		if p.teamOf != nil {
			a.teams.Current = p.teamOf(name)
		}
		p.Tenants[name] = a
	}
	return a
}

// archiveTenant moves the usage under a name to "NAME (removed)", because a new tenant has got that name.
func (p *pool) archiveTenant(name string, now work.Time) {
	a := p.Tenants[name]
	if a == nil || a.isEmpty() {
		return
	}
	a.advance(now)
	archive := p.tenant(name + " (removed)")
	archive.advance(now)
	a.moveTeamsTo(archive)
	a.moveDaysTo(archive)
	for model, kind := range a.kinds { // map order is irrelevant: the accounts are independent
		kind.moveDaysTo(archive.kind(model))
	}
}

func (a *Account) moveDaysTo(archive *Account) {
	for _, d := range a.Days {
		archive.ensureDay(d.Day).Add(d)
	}
	a.Days = nil
}

// updateAccounts advances the pool's and the tenant's accounts to now, and calls update on each. On a new day it also
// drops daily totals older than RetentionDays. It does so for all tenants, because an inactive one is never updated.
func (p *pool) updateAccounts(tenant string, now work.Time, update func(*Account)) {
	_, sameDay := p.Total.findDay(DayOf(now))
	p.Total.advance(now)
	if !sameDay && now >= p.pruneFrom {
		p.Total.prune(DayOf(now) - RetentionDays)
		for name, a := range p.Tenants { // map order is irrelevant: the accounts are independent
			a.prune(DayOf(now) - RetentionDays)
			a.pruneKinds(DayOf(now) - RetentionDays)
			if a.isEmpty() {
				delete(p.Tenants, name)
			}
		}
	}
	a := p.tenant(tenant)
	a.advance(now)
	update(&p.Total)
	update(a)
}

// updateOccupancy updates the count of GPUs in use when a task's slices change. Each list has one GPU per slice.
func (p *pool) updateOccupancy(before, after []int) {
	for _, n := range after {
		p.slicesOnGPU[n]++
	}
	for _, n := range before {
		p.slicesOnGPU[n]--
		if p.slicesOnGPU[n] == 0 {
			delete(p.slicesOnGPU, n)
		}
	}
	p.Total.OccupiedGPUs = int64(len(p.slicesOnGPU))
}

// poolState is a pool's part of a snapshot.
type poolState struct {
	Began          work.Time      `json:"began"`
	KeptFrom       *int           `json:"kept_from,omitempty"` // nil means formerRetentionDays
	At             work.Time      `json:"at,omitempty"`
	ExceededStatic bool           `json:"grown,omitempty"`
	Days           []Day          `json:"days,omitempty"`
	Tenants        []tenantState  `json:"tenants,omitempty"` // by name
	Loans          []*LoanBalance `json:"debts,omitempty"`   // pool.loanBalances, sorted by borrower
	Shadow         *Tally         `json:"shadow,omitempty"`
	Guard          *thrashGuard   `json:"guard,omitempty"`

	FormerBegan work.Time     `json:"former_began,omitempty"`
	Repeated    time.Duration `json:"repeated,omitempty"`
}

// tenantState is a tenant account's part of a snapshot.
type tenantState struct {
	Tenant string    `json:"tenant"`
	At     work.Time `json:"at"`
	Days   []Day     `json:"days,omitempty"`

	Kinds map[string][]Day `json:"kinds,omitempty"` // by GPU model; absent in data format 13 and older
	Teams teamHistory      `json:"teams,omitzero"`
}

// state returns a deep copy of the persistent state.
func (p *pool) state() poolState {
	tally := p.shadow.Tally
	tally.WakesByDemand = slices.Clone(tally.WakesByDemand)
	guardCopy := thrashGuard{p.guard.Detector, slices.Clone(p.guard.Log)}
	guardCopy.Detector.Buckets = slices.Clone(guardCopy.Detector.Buckets)
	guardCopy.Detector.SliceFailureTimes = slices.Clone(guardCopy.Detector.SliceFailureTimes)

	s := poolState{
		Began:          p.Began,
		At:             p.Total.At,
		ExceededStatic: p.ExceededStatic,
		Days:           slices.Clone(p.Total.Days),
		Shadow:         &tally,
		Guard:          &guardCopy,
		FormerBegan:    p.formerBegan,
		Repeated:       p.repeated,
	}
	if s.keptFrom() != p.keptFrom {
		s.KeptFrom = new(p.keptFrom)
	}
	for _, name := range slices.Sorted(maps.Keys(p.Tenants)) {
		if a := p.Tenants[name]; !a.isEmpty() {
			s.Tenants = append(s.Tenants, tenantState{name, a.At, slices.Clone(a.Days), a.kindsState(), a.teams})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.loanBalances)) {
		d := *p.loanBalances[name]
		s.Loans = append(s.Loans, &d)
	}
	return s
}

func (s poolState) keptFrom() int {
	if s.KeptFrom != nil {
		return *s.KeptFrom
	}
	if first := DayOf(s.At) - formerRetentionDays + 1; first > DayOf(s.Began) {
		return first
	}
	return 0
}

// restore loads the history from a snapshot. Current allocations must already have been rebuilt.
func (p *pool) restore(s poolState) {
	p.Began, p.formerBegan, p.repeated = s.Began, s.FormerBegan, s.Repeated
	p.keptFrom = s.keptFrom()
	p.ExceededStatic = s.ExceededStatic
	p.Total.At = s.At
	p.Total.Days = s.Days
	for _, a := range p.Tenants { // map order is irrelevant: the accounts are independent
		a.Days = nil
	}
	for _, x := range s.Tenants {
		a := p.tenant(x.Tenant)
		a.At = x.At
		a.Days = x.Days
		a.teams = x.Teams
		a.restoreKinds(x.Kinds)
	}
	for _, d := range s.Loans {
		p.loanBalances[d.Borrower] = d
	}
	if s.Shadow != nil {
		p.shadow = shadow{Tally: *s.Shadow}
	}
	if s.Guard != nil {
		// Snapshots omit these two counts, so keep the values that were rebuilt from the current allocations.
		s.Guard.Detector.LeasedTasks = p.guard.Detector.LeasedTasks
		s.Guard.Detector.Woken = p.guard.Detector.Woken
		p.guard = *s.Guard
	}
}
