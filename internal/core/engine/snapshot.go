package engine

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/forecast"
)

// State is a copy of the whole state. It may be encoded concurrently with further Steps.
type State struct {
	small []byte          // encoded
	bulk  state.BulkState // copied
}

// Snapshot encodes the whole state. It takes time proportional to the size of the state.
func (e *Engine) Snapshot() ([]byte, error) {
	s, err := e.State()
	if err != nil {
		return nil, err
	}
	return s.Encode()
}

// Encode writes the state as Restore reads it.
func (s State) Encode() ([]byte, error) {
	s.bulk.Sort()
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

func (e *Engine) smallState() state.SmallState {
	x := state.SmallState{
		Version:   Format,
		Now:       e.env.Now,
		Clock:     e.env.Clock,
		LastID:    e.taskStore.LastID,
		Tenants:   e.quota.Tenants(),
		Teams:     e.quota.Teams(),
		Defaults:  e.quota.Defaults(),
		Accounts:  e.quota.Snapshot(),
		Devices:   e.inventory.SnapshotDevices(),
		CopyRates: e.env.CopyRates,
		Contents:  e.registry.Snapshot(),
		Entries:   e.bookings.Snapshot(),
	}
	x.PurgedUntil = maps.Clone(e.taskStore.PurgedUntil)
	x.TenantsBegan = e.TenantsBegan()
	e.pools.Snapshot(&x)
	return x
}

func (e *Engine) bulkState() state.BulkState {
	return state.BulkState{
		Hosts:    e.inventory.SnapshotHosts(),
		Tasks:    state.CopyAll(e.env.Tasks),
		Ended:    slices.Clone(e.taskStore.Ended),
		Leases:   e.leases.Snapshot(),
		Forecast: e.predictor.Forecast.State(),
	}
}

// Restore makes an engine from a snapshot of this release or an earlier one.
func Restore(cfg Config, b []byte) (*Engine, error) {
	var s state.Snapshot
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

func restore(cfg Config, s state.Snapshot) (e *Engine, err error) {
	// The sections of a snapshot refer to each other by index. Corruption or a bug can put any of those out of range,
	// so turn the panic into an error.
	defer func() {
		if r := recover(); r != nil {
			e, err = nil, fmt.Errorf("the snapshot contradicts itself: %v", r)
		}
	}()
	e = New(cfg)
	if e.predictor.Forecast, err = forecast.Restore(cfg.Forecast, s.Forecast); err != nil {
		return nil, fmt.Errorf("the snapshot is not usable: %w", err)
	}
	e.stores.RestoreClock(s.Now, s.Clock)
	e.suspendDeadlines()
	for _, m := range s.Models {
		if err := m.Validate(); err != nil { // an invalid model could make its placement tables huge
			return nil, fmt.Errorf("the snapshot is not usable: %w", err)
		}
		e.record(ModelLearned{Model: m})
	}
	for _, p := range s.Pools {
		e.record(PoolSet{Pool: p})
	}
	e.pools.RestoreStates(s)
	e.bookings.Restore(s.Entries)
	for i, d := range s.Demand {
		e.env.Cluster.SetDemand(s.Pools[i].Name, d)
	}
	for _, t := range s.Teams {
		e.record(TeamSet{Team: t})
	}
	for _, t := range s.Tenants {
		e.record(TenantSet{Tenant: t})
	}
	e.record(DefaultsSet{Defaults: s.Defaults})
	e.registry.Restore(s.Contents)
	e.inventory.Restore(s.Hosts, s.Devices)
	maps.Copy(e.env.CopyRates, s.CopyRates)
	e.pools.RefreshPrepartitioned()
	e.taskStore.Restore(s)
	for _, l := range s.Leases {
		e.leases.Restore(l)
	}
	e.pools.Restore(s)
	return e, nil
}
