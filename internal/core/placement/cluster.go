// Package placement decides where a request fits. It tracks what is allocated on every GPU and host,
// indexes them by state, and picks the placement that leaves the most room for the expected demand.
//
// Hosts, GPUs and GPU models are identified by number, which is their position in the Cluster's lists. A slice is an
// allocation on one GPU: all of it, a MIG instance, or a share (MPS or time-slicing).
//
// A gpu.Geometry is a GPU model with its possible MIG layouts. A GPU with limited capabilities, such as a MIG mode that
// cannot be changed, is indexed under a variant of its base model. A bucket is a set of hosts or GPUs in the same state.
//
// The cost of a decision grows with the number of distinct states, not with the number of GPUs.
// Reservations, preemption searches and explanations visit every host of a pool. ./DESIGN.md describes
// the score, the index and the invariants.
package placement

import (
	"math/bits"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// DefaultMaxSharers is the default limit on the tasks that share one GPU.
const DefaultMaxSharers = 4

// Holder identifies the gang member that holds an allocation (a work.Part).
type Holder struct {
	work.Owner
	Tenant   string
	Priority work.Priority
	Party    Party
}

// Allocation is an allocated slice and its holder.
type Allocation struct {
	Holder
	Slice work.Slice
}

// Host is a machine and its free resources. The fields that a decision reads come first, because
// cache misses dominate its cost on large clusters.
type Host struct {
	Number           int
	FreeCPUMilli     int64
	FreeMemMiB       int64
	Up               bool
	Cordoned         bool
	boundLowered     bool   // a search may have lowered the index's upper bound on its free resources; see cpuBin
	generation       uint32 // incremented by every change that invalidates score
	cpuLevel         int    // selects its cpuBin in each bucket
	unallocatedMilli int64  // unallocated capacity of its usable GPUs, in thousandths of a GPU
	pool             *poolIndex
	groups           []deviceGroup // its GPUs, by model
	total            resources
	reserved         resources // already subtracted from FreeCPUMilli and FreeMemMiB, which can become negative
	score            hostScore
	GPUs             []int // GPU numbers
	Pool             string
	Info             gpu.HostInfo
	shape            *hostShape // counts all of its GPUs
	usableShape      *hostShape // omits GPUs that are out of service; nil while the host is not schedulable
}

func (h *Host) schedulable() bool { return h.Up && !h.Cordoned }

func (h *Host) available() resources { return resources{h.FreeCPUMilli, h.FreeMemMiB} }

// deviceGroup is the GPUs of one model in one host.
type deviceGroup struct {
	model    int
	gpus     []int
	freeMask uint64       // bit i is set if gpus[i] is free and usable
	nvlinks  []uint64     // a mask for each NVLink domain; nil if there is only one
	indexes  []*hostIndex // one for each of the host's topology domains, and the pool's
	usable   int          // GPUs that are usable, whether allocated or not
}

// freeCount returns the number of free GPUs.
func (dg *deviceGroup) freeCount() int { return bits.OnesCount64(dg.freeMask) }

// maxLinked returns the largest number of free GPUs in one NVLink domain.
func (dg *deviceGroup) maxLinked() int {
	if dg.nvlinks == nil {
		return dg.freeCount()
	}
	n := 0
	for _, l := range dg.nvlinks {
		n = max(n, bits.OnesCount64(dg.freeMask&l))
	}
	return n
}

// GPU is a device and the slices allocated on it. The fields that a decision reads come first.
type GPU struct {
	Number int
	Host   int

	model       int // number of the model variant under which it is indexed
	group, slot int // it is Host.groups[group].gpus[slot]
	baseModel   int // number of its model without capability limits

	Health         gpu.Health
	Reserved       bool // reserved for a queued task, and hidden from searches
	Mode           gpu.Mode
	Mask           gpu.Mask // the MIG memory slices in use
	AllocatedMilli int      // allocated compute, in thousandths of the GPU
	SharesMemMiB   int64    // allocated to shares
	Allocations    []Allocation
	SharingKey     string // in ModeShared, who may get another share; see sharingKeyOf
	ID             string
	Model          string
	HealthReason   string // the reason for any health other than ok
}

// IsUnallocated reports whether nothing is allocated on the GPU.
func (g *GPU) IsUnallocated() bool { return len(g.Allocations) == 0 }

// Cluster holds all hosts and GPUs, and an index for each pool. It is not safe for concurrent use.
type Cluster struct {
	Hosts  []*Host
	GPUs   []*GPU
	models []*gpu.Geometry

	// MaxSharers limits the tasks that share one GPU.
	MaxSharers int
	// Topology lists the host labels that define topology domains, widest first. A gang stays within one
	// domain if it can. Set it before adding hosts.
	Topology []string
	// NodeSets holds the sorted host names of each set that a request can name.
	NodeSets map[string][]string

	byName  map[string]*Host
	byID    map[string]*GPU
	pools   map[string]*poolIndex
	scratch search

	domainNumbers map[string]int
}

// poolIndex is the index of one pool.
type poolIndex struct {
	byModel            []*modelIndex // by model number; nil for models that the pool never had
	modelsByMemory     []int         // the numbers of its models, by ascending memory
	cpuOnly            bucket        // hosts without GPUs
	shapes             []*hostShape
	demand             demand
	topology           []topologyLevel // parallel to Cluster.Topology
	crossTenantSharing bool            // different tenants may share a GPU
}

// modelIndex indexes the usable GPUs of one model in one pool.
type modelIndex struct {
	geo          *gpu.Geometry
	free         int // GPUs without slices
	usable       int // GPUs in any mode
	hostCount    int // hosts that have this model, schedulable or not
	hosts        hostIndex
	partitioned  int                    // GPUs with MIG instances
	sharedCount  int                    // GPUs with shares
	byLayout     []*bucket              // partitioned GPUs by mask; nil for masks that never occurred
	layouts      bitset                 // the masks whose buckets are not empty
	bySharingKey map[string]*shareIndex // shared GPUs
	scores       scoreTable
}

// hostShape counts identical hosts, so that feasibility checks need not visit each of them.
type hostShape struct {
	cpu, mem        int64
	models          []int
	gpusByModel     []int // parallel to models
	hostCount       int   // hosts with this as their shape
	usableHostCount int   // hosts with this as their usableShape
}

func (s *hostShape) hosts(onlyUsable bool) int {
	if onlyUsable {
		return s.usableHostCount
	}
	return s.hostCount
}

func (s *hostShape) gpusPerHost() (n int) {
	for _, count := range s.gpusByModel {
		n += count
	}
	return n
}

// NewCluster returns an empty cluster that knows the given models. Geometries are immutable, so
// clusters can share them.
func NewCluster(models []*gpu.Geometry) *Cluster {
	return &Cluster{
		models:        slices.Clone(models),
		MaxSharers:    DefaultMaxSharers,
		NodeSets:      map[string][]string{},
		byName:        map[string]*Host{},
		byID:          map[string]*GPU{},
		pools:         map[string]*poolIndex{},
		domainNumbers: map[string]int{},
	}
}

// SetModel adds a model, or replaces it. It may be replaced only while the cluster has no such GPU.
func (c *Cluster) SetModel(m gpu.Model) {
	if i, _ := c.Model(m.Key); i < 0 {
		c.models = append(c.models, gpu.NewGeometry(m))
		return
	}
	for i, old := range c.models { // Replace the base model and its variants, which have the same key.
		if old.Model.Key != m.Key {
			continue
		}
		c.models[i] = gpu.NewGeometry(m.WithLimits(old.Model.Limits))
		for _, p := range c.pools { // map order is irrelevant: the pools are independent
			if i < len(p.byModel) && p.byModel[i] != nil {
				p.byModel[i].geo = c.models[i]
				p.demand.scoreTablesValid = false // The next search recomputes the score tables.
			}
		}
	}
}

// Model returns the number and geometry of the base model with this key, or -1 and nil. The first match is the base
// model, because its capability-limited variants are added after it.
func (c *Cluster) Model(key string) (int, *gpu.Geometry) {
	for i, g := range c.models {
		if g.Model.Key == key {
			return i, g
		}
	}
	return -1, nil
}

// ExternallyPartitioned returns the models of a pool whose MIG instances gpupool does not create itself.
func (c *Cluster) ExternallyPartitioned(pool string) (out []gpu.Model) {
	p := c.lookupPool(pool)
	for _, m := range p.modelsByMemory {
		if p.byModel[m].hostCount > 0 && c.models[m].Model.ExternallyPartitioned() {
			out = append(out, c.models[m].Model)
		}
	}
	return out
}

// Models returns the known geometries, indexed by model number.
func (c *Cluster) Models() []*gpu.Geometry { return c.models }

// ModelAt returns the model with the given number.
func (c *Cluster) ModelAt(n int) gpu.Model { return c.models[n].Model }

// Geometry returns the model of a GPU under the limits that the GPU has now.
func (c *Cluster) Geometry(n int) *gpu.Geometry { return c.models[c.GPUs[n].model] }

// HostByName returns a host, or nil.
func (c *Cluster) HostByName(name string) *Host { return c.byName[name] }

// GPUByID returns a GPU by UUID, or nil.
func (c *Cluster) GPUByID(id string) *GPU { return c.byID[id] }

// nvlinkMasks turns the NVLink domain of each GPU into a mask for each domain, or nil if there is only
// one. GPUs that name no domain count as one domain.
func nvlinkMasks(domains []string) (out []uint64) {
	var names []string
	for i, name := range domains {
		k := slices.Index(names, name)
		if k < 0 {
			k = len(names)
			names = append(names, name)
			out = append(out, 0)
		}
		out[k] |= 1 << i
	}
	if len(out) == 1 {
		return nil
	}
	return out
}

// linkIndexes points a host's device groups at the indexes of its pool and its topology domains.
func (c *Cluster) linkIndexes(h *Host) {
	p := c.ensurePool(h.Pool)
	h.pool = p
	for i := range h.groups {
		dg := &h.groups[i]
		p.addModel(c, dg.model)
		p.byModel[dg.model].hostCount++
		dg.indexes = append(p.domainsOf(c, h, dg.model), &p.byModel[dg.model].hosts)
	}
}

// lookupPool returns the index of a pool, or an empty one that is not stored.
func (c *Cluster) lookupPool(name string) *poolIndex {
	if p := c.pools[name]; p != nil {
		return p
	}
	return &poolIndex{}
}

// ensurePool returns the index of a pool, and creates it if necessary.
func (c *Cluster) ensurePool(name string) *poolIndex {
	p := c.pools[name]
	if p == nil {
		p = &poolIndex{}
		c.pools[name] = p
	}
	return p
}

// addModel creates the pool's index for a model, unless it exists.
func (p *poolIndex) addModel(c *Cluster, model int) {
	for len(p.byModel) <= model {
		p.byModel = append(p.byModel, nil)
	}
	if p.byModel[model] == nil {
		p.byModel[model] = &modelIndex{geo: c.models[model], bySharingKey: map[string]*shareIndex{}}
		p.modelsByMemory = append(p.modelsByMemory, model)
		slices.SortFunc(p.modelsByMemory, c.compareModels)
	}
}

// ensureShape returns the shape of a host, and creates it if it is new. GPUs that are out of service count only if
// includeOutOfService is set.
func (p *poolIndex) ensureShape(c *Cluster, h *Host, includeOutOfService bool) *hostShape {
	s := &hostShape{cpu: h.Info.CPUMilli, mem: h.Info.MemMiB}
	for _, dg := range h.groups {
		n := 0
		for _, g := range dg.gpus {
			if includeOutOfService || !c.GPUs[g].Health.OutOfService() {
				n++
			}
		}
		s.models = append(s.models, dg.model)
		s.gpusByModel = append(s.gpusByModel, n)
	}
	for _, o := range p.shapes {
		if o.cpu == s.cpu && o.mem == s.mem && slices.Equal(o.models, s.models) && slices.Equal(o.gpusByModel, s.gpusByModel) {
			return o
		}
	}
	p.shapes = append(p.shapes, s)
	return s
}

// SetUsable marks a host as up or down and cordoned or not.
func (c *Cluster) SetUsable(n int, up, cordoned bool) {
	h := c.Hosts[n]
	c.changeHost(h, func() { h.Up, h.Cordoned = up, cordoned })
}

// SetHealth records the health of a GPU. Its slices stay allocated.
func (c *Cluster) SetHealth(n int, health gpu.Health, reason string) {
	g := c.GPUs[n]
	c.changeHost(c.Hosts[g.Host], func() { g.Health, g.HealthReason = health, reason })
}
