package control

import (
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/book"
	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/registry"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Admin handles changes to pools, tenants, tokens and model definitions.
// Its methods change state through emit, which applies a change at once and records it for the journal.
type Admin struct {
	*state.Step
	Quota         *quota.Ledger
	bookings      *calendar.Calendar
	registry      *registry.Registry
	pools         *state.PoolStore
	leases        *state.LeaseStore
	taskStore     *state.TaskStore
	bookingPolicy *book.Policy
}

// NewAdmin takes the stores and components that it uses.
func NewAdmin(st *state.Step, s *state.Stores, bp *book.Policy) *Admin {
	return &Admin{
		Step:          st,
		Quota:         s.Quota,
		bookings:      s.Bookings,
		registry:      s.Registry,
		pools:         s.Pools,
		leases:        s.Leases,
		taskStore:     s.TaskStore,
		bookingPolicy: bp,
	}
}

func validatePools(pools []work.Pool) error {
	seen := map[string]bool{}
	for _, p := range pools {
		switch {
		case p.Name == "" || strings.ContainsAny(p.Name, " \t\n/"):
			return work.Invalidf("invalid pool name %q: expected one word without spaces or slashes", p.Name)
		case seen[p.Name]:
			return work.Invalidf("pool %s is defined twice", p.Name)
		case !slices.Contains(work.Modes(), p.Mode):
			return work.Invalidf("pool %s: unknown mode %q: use static, shadow or dynamic", p.Name, p.Mode)
		}
		weight := (&state.Pool{Pool: p}).WeightOfPriority()
		inRange := weight >= 0 && weight <= 1 &&
			p.BackPressureFraction >= 0 && p.BackPressureFraction <= 1 &&
			p.MaxQueueLength >= 0 && p.BacklogThreshold >= 0 && p.LatencyReserveGPUs >= 0 && p.ReserveAfter >= 0
		if !inRange {
			return work.Invalidf(
				"pool %s: weight and back-pressure must be between 0 and 1, and limits must not be negative", p.Name)
		}
		for _, pattern := range p.Hosts {
			if _, err := path.Match(pattern, ""); err != nil {
				return work.Invalidf("pool %s: invalid host pattern %q: use *, ? and [a-z]", p.Name, pattern)
			}
		}
		seen[p.Name] = true
	}
	return nil
}

// SetPools applies the configured list of pools. A pool that is no longer listed is marked as removed, and its hosts,
// running tasks and bookings move to the pools that now match those hosts.
func (am *Admin) SetPools(pools []work.Pool) error {
	if err := validatePools(pools); err != nil {
		return err
	}

	defer am.spareStartedTasks(am.limitsOfStartedTasks())

	// ConfigPosition is a pool's position in the list, from 1, or work.PoolRemoved if it is no longer listed.
	updated, configured := slices.Clone(pools), map[string]bool{}
	for i := range updated {
		updated[i].ConfigPosition = i + 1
		configured[updated[i].Name] = true
	}

	// Mark the unlisted pools as removed, and note which pools take over their hosts. An empty list removes none.
	for _, p := range am.pools.All {
		if len(pools) > 0 && !configured[p.Name] {
			removed := p.Pool
			removed.ConfigPosition = work.PoolRemoved
			for _, h := range am.Cluster.Hosts {
				successor := lease.PoolFor(pools, h.Info.Name)
				inRemovedPool := !h.Removed() && h.Pool == p.Name
				if inRemovedPool && successor != "" && !slices.Contains(removed.Successors, successor) {
					removed.Successors = append(slices.Clone(removed.Successors), successor)
				}
			}
			updated = append(updated, removed)
		}
	}

	// Journal the pools that are new or have changed.
	for _, p := range updated {
		if old := am.pools.ByName[p.Name]; old == nil || !reflect.DeepEqual(old.Pool, p) {
			am.Emit(state.PoolSet{Pool: p})
		}
	}

	// Move each host to the pool that now matches it. A host that no pool matches stays where it is.
	for _, h := range am.Cluster.Hosts {
		if h.Removed() {
			continue
		}
		if oldPool, newPool := h.Pool, lease.PoolFor(pools, h.Info.Name); newPool != oldPool && newPool != "" {
			am.Emit(state.HostPoolChanged{Host: h.Number, Pool: newPool})
			for _, l := range am.leases.LeasesOnHost(h.Number) {
				// Tasks move only out of a removed pool. Otherwise they stay in theirs, and borrow this host.
				isCurrentLease := l.OwningTask.CurrentLease == l
				if isCurrentLease && l.OwningTask.Pool.Name == oldPool && !configured[oldPool] {
					am.Emit(lease.SpecChangeFromCurrent(l.OwningTask, newPool)) // This changes only the task's pool.
				}
			}
		}
	}

	// A booking (advance reservation) in a removed pool moves to the pool of its first GPU.
	for _, b := range am.bookings.All() {
		if g := b.GPUs[0]; am.pools.ByName[b.Pool].ConfigPosition == work.PoolRemoved && g < len(am.Cluster.GPUs) {
			moved := b.Booking
			moved.Pool = am.HostAt(am.GPUAt(g).Host).Pool
			if moved.Pool != b.Pool {
				am.Emit(state.Booked{Booking: moved})
			}
		}
	}
	return nil
}

// SparedBy is the actor of a SpecChanged that exempts a task from its pool's new time limit.
const SparedBy = "a change of the pool's time limit"

func (am *Admin) limitsOfStartedTasks() map[work.TaskID]time.Duration {
	limits := map[work.TaskID]time.Duration{}
	for id, t := range am.Tasks { // map order is irrelevant: the result is a map
		if !t.HasEnded() && (t.StartedAt != 0 || t.CurrentLease != nil) {
			limits[id] = t.RunTimeLimit()
		}
	}
	return limits
}

// spareStartedTasks gives tasks their earlier time limits back where their pool's is now shorter, as Slurm does.
func (am *Admin) spareStartedTasks(before map[work.TaskID]time.Duration) {
	for _, id := range slices.Sorted(maps.Keys(before)) {
		if t := am.Tasks[id]; state.LongerLimit(before[id], t.RunTimeLimit()) {
			change := lease.SpecChangeFromCurrent(t, "")
			change.MaxRuntime, change.RuntimeLimitExempt, change.By = before[id], true, SparedBy
			am.Emit(change)
		}
	}
}

// SetMode overrides a pool's mode, until the configuration names another.
func (am *Admin) SetMode(ev SetMode) error {
	p := am.pools.ByName[ev.Pool]
	switch {
	case p == nil:
		return work.NotFoundf("pool %q not found", ev.Pool)
	case !slices.Contains(work.Modes(), ev.Mode):
		return work.Invalidf("unknown mode %q: use static, shadow or dynamic", ev.Mode)
	}
	// There is nothing to record if the mode is in force and no tenant has a mode of its own.
	if p.ModeInForce() != ev.Mode || len(p.TenantModes) > 0 {
		am.Emit(state.ModeSet{Pool: ev.Pool, Mode: ev.Mode, By: ev.By, Reason: ev.Reason, Log: ev.Log})
	}
	return nil
}

// OverrideMode sets a mode as SetMode does, but also when that mode is already in force. An empty
// mode removes the override.
type OverrideMode state.ModeSet

// OverrideMode records the override as it is given.
func (am *Admin) OverrideMode(ev OverrideMode) error {
	if am.pools.ByName[ev.Pool] == nil {
		return work.NotFoundf("pool %q not found", ev.Pool)
	}
	am.Emit(state.ModeSet(ev))
	return nil
}

// SetToken creates or replaces a token.
func (am *Admin) SetToken(t work.Token) error {
	err := am.registry.ValidateToken(t, am.Quota.Tenant(t.Tenant) != nil)
	if err != nil {
		return err
	}
	if old, _ := am.registry.Token(t.ID); old.Spent != (work.Spending{}) { // Its requests have gone on since the caller read it.
		t.Spent = t.Spent.Merged(old.Spent, am.Now)
	}
	am.Emit(state.TokenSet{Token: t})
	return nil
}

// SpendTokens ignores keys that have been revoked meanwhile.
func (am *Admin) SpendTokens(spent map[string]work.Spending) {
	for _, id := range slices.Sorted(maps.Keys(spent)) {
		t, known := am.registry.Token(id)
		if merged := t.Spent.Merged(spent[id], am.Now); known && merged != t.Spent {
			am.Emit(state.TokenSpent{ID: id, Spent: merged})
		}
	}
}

// RemoveToken revokes a token.
func (am *Admin) RemoveToken(id string) error {
	t, known := am.registry.Token(id)
	if !known {
		return work.NotFoundf("token %q not found", id)
	}
	am.Emit(state.TokenRemoved{ID: id, Tenant: t.Tenant})
	return nil
}

// SetModelDefinition creates, replaces or removes the definition of a model that the gateway serves.
func (am *Admin) SetModelDefinition(f state.ModelDefinitionSet) error {
	changed, err := am.registry.ValidateModelDefinition(f)
	if changed {
		am.Emit(f)
	}
	return err
}
