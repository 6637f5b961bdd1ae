package state

import (
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/registry"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Stores own the durable state. Each applies its facts and snapshots itself; none can emit a fact. A component keeps only
// those that it uses.
type Stores struct {
	Env       *Env
	Inventory *inventory.Inventory
	Quota     *quota.Ledger
	Bookings  *calendar.Calendar
	Registry  *registry.Registry
	Pools     *PoolStore
	Leases    *LeaseStore
	TaskStore *TaskStore
	Predictor *Predictor

	// These derive timers and scheduling passes from the others.
	Deadlines    *Deadlines
	PassTriggers *PassTriggers
}

// NewStep returns the step of an empty engine. record must apply each fact that is emitted.
func NewStep(cfg Config, record func(Fact)) *Step {
	cfg = cfg.withDefaults()
	cluster := placement.NewCluster(cfg.Models)
	cluster.MaxSharers = cfg.MaxSharers
	cluster.Topology = cfg.Topology
	return &Step{
		Env:    Env{Cfg: cfg, Cluster: cluster, Tasks: taskIndex{}, Arrays: arrayIndex{}, CopyRates: map[string]elastic.CopyRate{}},
		Record: record,
	}
}

// NewStores returns empty stores.
func NewStores(en *Env) *Stores {
	s := &Stores{Env: en}
	s.Inventory = inventory.New(en.Cluster, &en.Timers)
	s.Bookings = calendar.New(en.Cluster, &en.Timers)
	s.Quota = quota.New(en.Cluster)
	s.Registry = registry.New()
	s.Predictor = &Predictor{Env: en, Forecast: forecast.New(en.Cfg.Forecast)}
	s.Deadlines = &Deadlines{en}
	s.Pools = &PoolStore{
		Env:       en,
		Quota:     s.Quota,
		Predictor: s.Predictor,
		deadlines: s.Deadlines,
		ByName:    map[string]*Pool{},
		throttled: map[*array]*Task{},
	}
	s.Leases = &LeaseStore{
		Env:              en,
		inventory:        s.Inventory,
		quota:            s.Quota,
		bookings:         s.Bookings,
		deadlines:        s.Deadlines,
		pools:            s.Pools,
		ByKey:            map[work.Owner]*Lease{},
		OnHost:           map[int][]*Lease{},
		ParkedTasksByGPU: map[int][]*Task{},
	}
	s.TaskStore = &TaskStore{
		Env:        en,
		predictor:  s.Predictor,
		deadlines:  s.Deadlines,
		pools:      s.Pools,
		leases:     s.Leases,
		Keys:       map[string]work.TaskID{},
		Dependents: map[work.TaskID][]work.TaskID{},
		Webhooks:   map[work.TaskID]bool{},

		TenantsBegan: map[string]work.TaskID{},
	}
	s.PassTriggers = &PassTriggers{Env: en, quota: s.Quota, pools: s.Pools, leases: s.Leases, HostGenerations: map[int]uint64{}}

	s.Pools.FairShareClassOf = queue.FairShareClass
	s.Pools.SortKeyOf = s.Pools.sortKey
	s.Pools.HeadStartOf = queue.HeadStart
	s.Pools.GoesAhead = s.Pools.goesAheadOnArrival
	return s
}
