package engine

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/registry"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// snapshot is the whole state in a canonical order: equal states give equal bytes.
type snapshot struct {
	smallState
	bulkState
}

// smallState is the state whose size does not depend on the number of hosts or tasks. Engine.State encodes it
// immediately. The JSON keys are persisted; do not rename them.
type smallState struct {
	Version int         `json:"version"`
	Now     work.Time   `json:"now"`
	LastID  work.TaskID `json:"last_id"`
	Pools   []work.Pool `json:"pools"`
	// Demand is each pool's recent requests, in the order of Pools. Placement depends on it.
	Demand   []placement.Demand `json:"demand,omitempty"`
	Tenants  []work.Tenant      `json:"tenants"`
	Defaults work.Tenant        `json:"tenant_defaults,omitzero"`
	inventory.Devices
	CopyRates  map[string]elastic.CopyRate `json:"copy_rates,omitempty"`
	Accounts   []quota.AccountState        `json:"accounts,omitempty"`
	PoolStates []poolState                 `json:"lines,omitempty"` // in the order of Pools
	registry.Contents
	booking.Entries
	PurgedUntil  map[string]work.Time   `json:"purged_until,omitempty"`
	TenantsBegan map[string]work.TaskID `json:"tenants_began,omitempty"`
}

// bulkState is the state that grows with hosts and tasks. Engine.State only copies it, and State.Encode encodes it
// later.
type bulkState struct {
	Hosts    []inventory.Host `json:"hosts"`
	Tasks    []*Task          `json:"tasks"`
	Ended    []work.TaskID    `json:"ended"`
	Leases   []*Lease         `json:"leases"`
	Forecast forecast.State   `json:"forecast"`
}

// State is a copy of the whole state. It may be encoded concurrently with further Steps.
type State struct {
	small []byte    // encoded
	bulk  bulkState // copied
}

// Snapshot encodes the whole state. It takes time proportional to the size of the state.
func (e *Engine) Snapshot() ([]byte, error) {
	s, err := e.State()
	if err != nil {
		return nil, err
	}
	return s.Encode()
}

func (s bulkState) sort() {
	slices.SortFunc(s.Tasks, (*Task).compare)
	slices.SortFunc(s.Leases, (*Lease).compare)
}

// Encode writes the state as Restore reads it.
func (s State) Encode() ([]byte, error) {
	s.bulk.sort()
	b, err := json.Marshal(s.bulk)
	if err != nil {
		return nil, err
	}
	// Merge the two JSON objects into one.
	return slices.Concat(s.small[:len(s.small)-1], []byte{','}, b[1:]), nil
}

// State copies the whole state, which is much cheaper than encoding it.
func (e *Engine) State() (State, error) {
	b, err := json.Marshal(e.smallState())
	return State{b, e.bulkState()}, err
}

func (e *Engine) smallState() smallState {
	x := smallState{
		Version:   Format,
		Now:       e.env.now,
		LastID:    e.taskStore.lastID,
		Tenants:   e.quota.Tenants(),
		Defaults:  e.quota.Defaults(),
		Accounts:  e.quota.Snapshot(),
		Devices:   e.inventory.SnapshotDevices(),
		CopyRates: e.env.copyRates,
		Contents:  e.registry.Snapshot(),
		Entries:   e.bookings.Snapshot(),
	}
	x.PurgedUntil = maps.Clone(e.taskStore.purgedUntil)
	x.TenantsBegan = e.TenantsBegan()
	e.pools.snapshot(&x)
	return x
}

func (e *Engine) bulkState() bulkState {
	return bulkState{
		e.inventory.SnapshotHosts(),
		copyAll(e.env.tasks),
		slices.Clone(e.taskStore.ended),
		e.leases.snapshot(),
		e.predictor.forecast.State(),
	}
}

// copyAll copies the values of all into a single backing array, and returns pointers to the copies.
// No stored slice or pointer of a task is modified in place, so its copy can share them.
func copyAll[K comparable, T any](all map[K]*T) []*T {
	backing, out := make([]T, len(all)), make([]*T, 0, len(all))
	for _, x := range all { // map order is irrelevant: sorted when encoded
		to := &backing[len(out)]
		*to = *x
		out = append(out, to)
	}
	return out
}

// Restore makes an engine from a snapshot of this release or an earlier one.
func Restore(cfg Config, b []byte) (*Engine, error) {
	var s snapshot
	err := json.Unmarshal(b, &s)
	if formatErr := checkFormat("the snapshot", s.Version); formatErr != nil { // checked first: a newer format may be why decoding failed
		return nil, formatErr
	}
	if err == nil && s.Version < 1 {
		err = errors.New("it does not state its data format")
	}
	if err == nil && s.Version == 1 {
		err = migrateFormat1(&s, b)
	}
	if err != nil {
		return nil, fmt.Errorf("the snapshot is not readable: %w", err)
	}
	return restore(cfg, s)
}

func restore(cfg Config, s snapshot) (e *Engine, err error) {
	// The sections of a snapshot refer to each other by index. Corruption or a bug can put any of those out of range,
	// so turn the panic into an error.
	defer func() {
		if r := recover(); r != nil {
			e, err = nil, fmt.Errorf("the snapshot contradicts itself: %v", r)
		}
	}()
	e = New(cfg)
	if e.predictor.forecast, err = forecast.Restore(cfg.Forecast, s.Forecast); err != nil {
		return nil, fmt.Errorf("the snapshot is not usable: %w", err)
	}
	e.env.now = s.Now
	// Deadlines are not enforced for a grace period after a restart. The first Step sets the real end of that period.
	e.env.recoveryGraceEnd = never
	for _, m := range s.Models {
		if err := m.Validate(); err != nil { // an invalid model could make its placement tables huge
			return nil, fmt.Errorf("the snapshot is not usable: %w", err)
		}
		e.record(ModelLearned{Model: m})
	}
	for _, p := range s.Pools {
		e.record(PoolSet{p})
	}
	e.pools.restoreStates(s)
	e.bookings.Restore(s.Entries)
	for i, d := range s.Demand {
		e.env.cluster.SetDemand(s.Pools[i].Name, d)
	}
	for _, t := range s.Tenants {
		e.record(TenantSet{Tenant: t})
	}
	e.record(DefaultsSet{Defaults: s.Defaults})
	e.registry.Restore(s.Contents)
	e.inventory.Restore(s.Hosts, s.Devices)
	maps.Copy(e.env.copyRates, s.CopyRates)
	e.pools.refreshPrepartitioned()
	e.taskStore.restore(s)
	for _, l := range s.Leases {
		e.leases.restore(l)
	}
	e.pools.restore(s)
	return e, nil
}
