package engine

import (
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/registry"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// stores own the durable state. Each applies its facts and snapshots itself; none can emit a fact. A component keeps only
// those that it uses.
type stores struct {
	env       *env
	inventory *inventory.Inventory
	quota     *quota.Ledger
	bookings  *booking.Calendar
	registry  *registry.Registry
	pools     *poolStore
	leases    *leaseStore
	taskStore *taskStore
	predictor *predictor

	// These derive timers and scheduling passes from the others.
	deadlines    *deadlines
	passTriggers *passTriggers
}

// newStep returns the step of an empty engine. record must apply each fact that is emitted.
func newStep(cfg Config, record func(Fact)) *step {
	cfg = cfg.withDefaults()
	cluster := placement.NewCluster(cfg.Models)
	cluster.MaxSharers = cfg.MaxSharers
	cluster.Topology = cfg.Topology
	return &step{
		env:    env{cfg: cfg, cluster: cluster, tasks: taskIndex{}, arrays: arrayIndex{}, copyRates: map[string]elastic.CopyRate{}},
		record: record,
	}
}

// newStores returns empty stores.
func newStores(en *env) *stores {
	s := &stores{env: en}
	s.inventory = inventory.New(en.cluster, &en.timers)
	s.bookings = booking.New(en.cluster, &en.timers)
	s.quota = quota.New(en.cluster)
	s.registry = registry.New()
	s.predictor = &predictor{env: en, forecast: forecast.New(en.cfg.Forecast)}
	s.deadlines = &deadlines{en}
	s.pools = &poolStore{
		env:       en,
		quota:     s.quota,
		predictor: s.predictor,
		deadlines: s.deadlines,
		byName:    map[string]*pool{},
		throttled: map[*array]*Task{},
	}
	s.leases = &leaseStore{
		env:              en,
		inventory:        s.inventory,
		quota:            s.quota,
		deadlines:        s.deadlines,
		pools:            s.pools,
		byKey:            map[work.Owner]*Lease{},
		onHost:           map[int][]*Lease{},
		parkedTasksByGPU: map[int][]*Task{},
	}
	s.taskStore = &taskStore{
		env:        en,
		predictor:  s.predictor,
		deadlines:  s.deadlines,
		pools:      s.pools,
		leases:     s.leases,
		keys:       map[string]work.TaskID{},
		dependents: map[work.TaskID][]work.TaskID{},
		webhooks:   map[work.TaskID]bool{},

		tenantsBegan: map[string]work.TaskID{},
	}
	s.passTriggers = &passTriggers{env: en, quota: s.quota, pools: s.pools, leases: s.leases, hostGenerations: map[int]uint64{}}

	s.pools.fairShareClassOf = queue.FairShareClass
	s.pools.sortKeyOf = s.pools.sortKey
	s.pools.headStartOf = queue.HeadStart
	s.pools.goesAhead = s.pools.goesAheadOnArrival
	return s
}
