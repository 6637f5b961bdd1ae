package state

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/registry"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Snapshot is the whole state in a canonical order: equal states give equal bytes.
type Snapshot struct {
	SmallState
	BulkState
}

// SmallState is the state whose size does not depend on the number of hosts or tasks. Engine.State encodes it
// immediately. The JSON keys are persisted; do not rename them.
type SmallState struct {
	Version int         `json:"version"`
	Now     work.Time   `json:"now"`
	Clock   Clock       `json:"clock,omitzero"`
	LastID  work.TaskID `json:"last_id"`
	Pools   []work.Pool `json:"pools"`
	// Demand is each pool's recent requests, in the order of Pools. Placement depends on it.
	Demand   []placement.Demand `json:"demand,omitempty"`
	Tenants  []work.Tenant      `json:"tenants"`
	Defaults work.Tenant        `json:"tenant_defaults,omitzero"`
	Teams    []work.Tenant      `json:"teams,omitempty"`
	inventory.Devices
	CopyRates  map[string]elastic.CopyRate `json:"copy_rates,omitempty"`
	Accounts   []quota.AccountState        `json:"accounts,omitempty"`
	PoolStates []PoolState                 `json:"lines,omitempty"` // in the order of Pools
	registry.Contents
	calendar.Entries
	PurgedUntil  map[string]work.Time   `json:"purged_until,omitempty"`
	TenantsBegan map[string]work.TaskID `json:"tenants_began,omitempty"`
}

// BulkState is the state that grows with hosts and tasks. Engine.State only copies it, and State.Encode encodes it
// later.
type BulkState struct {
	Hosts    []inventory.Host `json:"hosts"`
	Tasks    []*Task          `json:"tasks"`
	Ended    []work.TaskID    `json:"ended"`
	Leases   []*Lease         `json:"leases"`
	Forecast forecast.State   `json:"forecast"`
}

// Sort puts tasks and leases into their canonical order.
func (s BulkState) Sort() {
	slices.SortFunc(s.Tasks, (*Task).compare)
	slices.SortFunc(s.Leases, (*Lease).Compare)
}

// CopyAll copies the values of all into a single backing array, and returns pointers to the copies.
// No stored slice or pointer of a task is modified in place, so its copy can share them.
func CopyAll[K comparable, T any](all map[K]*T) []*T {
	backing, out := make([]T, len(all)), make([]*T, 0, len(all))
	for _, x := range all { // map order is irrelevant: sorted when encoded
		to := &backing[len(out)]
		*to = *x
		out = append(out, to)
	}
	return out
}
