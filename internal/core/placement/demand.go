package placement

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// This file tracks what a pool's tasks request, so that placement can leave room for similar requests. Requests with
// the same GPU requirements form a class, such as "2 whole GPUs" or "0.25 of a GPU". Every request updates the recent
// classes. From time to time these are copied to the expected classes, from which scores are computed (score.go).

// These constants bound the demand history, which is counted in gang members (a plain task has one). Classes beyond
// maxClasses are too rare to affect a choice: on Alibaba's openb trace, whose most varied workload has 85 classes,
// tracking 64 packs no better than tracking 32.
const (
	maxClasses   = 32
	demandWindow = 8192 // the history is halved when it holds this many members
	refreshMin   = 16   // fewest members between two refreshes of the expected demand
	refreshMax   = 1024 // most members between two refreshes
	maxWeight    = 16   // a larger gang counts as this many members
)

// Class sums up the requests that have the same GPU requirements.
type Class struct {
	Request  work.Request `json:"request"` // one member's GPU requirements
	Members  int64        `json:"members"`
	CPUMilli int64        `json:"cpu_milli"`  // sum over the members
	MemMiB   int64        `json:"memory_mib"` // sum over the members
}

// Demand is a pool's recent requests. It is stored in snapshots; do not rename the JSON keys.
type Demand struct {
	Recent              []Class `json:"asked,omitempty"`  // updated by every request
	Expected            []Class `json:"expect,omitempty"` // a copy of Recent at the last refresh, which scores use
	MembersSinceRefresh int64   `json:"since,omitempty"`  // triggers the next refresh of Expected
	// HostOnlyCPUMilli is the CPU requested by members without GPUs, in thousandths of a core. They form
	// no class, because leaving them out packs GPUs better.
	HostOnlyCPUMilli int64 `json:"beside,omitempty"`
}

// demand adds to the persisted Demand the values that scoring derives from it. These are recomputed, not stored.
type demand struct {
	Demand
	epoch            uint32        // counts refreshes
	scoreTablesValid bool          // the pool's score tables are up to date
	weight           int64         // the sum of the classes' weights: all expected members
	cpuMilli         float64       // expected CPU in thousandths of a core, including members without GPUs
	gpuMilli         float64       // total expected GPU capacity, in thousandths of a GPU
	hostBound        bool          // some expected requests can exhaust a host's CPU or memory before its GPUs
	gpuPerCPU        float64       // gpuMilli divided by the CPU of the members that use GPUs
	packingWeight    float64       // the value of keeping hosts entirely free; not a member count
	classes          []classWeight // parallel to Expected
}

// classWeight is an expected class in the form that scoring uses.
type classWeight struct {
	weight           int64   // its number of members, so that common classes count for more in a score
	gpus             int     // whole GPUs of each member; 0 for a fraction
	needsCPUOrMemory bool    // it requests CPU or memory
	gpuPerCPU        float64 // thousandths of a GPU used with each thousandth of a core, up to unboundedRatio
	gpuPerMem        float64 // the same for each MiB
}

// RecordDemand adds a request to a pool's demand, whether it fits or not, so that later placements leave room
// for more like it. It looks at up to maxClasses classes.
func (c *Cluster) RecordDemand(pool string, r work.Request) {
	d := &c.ensurePool(pool).demand
	n := min(int64(r.MemberCount()), maxWeight)
	if r.NeedsNoGPU() {
		d.HostOnlyCPUMilli += n * r.CPUMilli
		return
	}

	d.add(classOf(r), n, r.CPUMilli, r.MemMiB)
	d.MembersSinceRefresh += n
	total := int64(0)
	for i := range d.Recent {
		total += d.Recent[i].Members
	}
	if total >= demandWindow {
		d.decay()
	}

	// Refresh once a quarter of the history is new, within the limits.
	if d.MembersSinceRefresh >= min(max(refreshMin, total/4), refreshMax) {
		d.Expected = slices.Clone(d.Recent)
		d.MembersSinceRefresh = 0
		d.invalidate()
	}
}

// classOf reduces a request to one member's GPU requirements, with fractions rounded up to hundredths.
func classOf(r work.Request) work.Request {
	r.CPUMilli = 0
	r.MemMiB = 0
	r.Members = 0
	if r.Milli > 0 {
		r.Milli = min((r.Milli+9)/10*10, 999)
	}
	return r
}

func sameClass(a, b *work.Request) bool {
	return a.GPUs == b.GPUs && a.Milli == b.Milli && a.GPUMemMiB == b.GPUMemMiB && a.Profile == b.Profile &&
		a.Isolation == b.Isolation && slices.Equal(a.Models, b.Models)
}

// add counts n members of class r. If r is new and the table is full, n is subtracted from the rarest class instead,
// and r replaces that class when its count would reach zero.
func (d *demand) add(r work.Request, n, cpu, mem int64) {
	rarest := 0
	for i := range d.Recent {
		x := &d.Recent[i]
		if sameClass(&x.Request, &r) {
			x.Members += n
			x.CPUMilli += n * cpu
			x.MemMiB += n * mem
			return
		}
		if x.Members < d.Recent[rarest].Members {
			rarest = i
		}
	}

	x := Class{r, n, n * cpu, n * mem}
	if len(d.Recent) < maxClasses {
		d.Recent = append(d.Recent, x)
		return
	}
	rare := &d.Recent[rarest]
	if rare.Members > n {
		remaining := rare.Members - n
		rare.CPUMilli = rare.CPUMilli / rare.Members * remaining
		rare.MemMiB = rare.MemMiB / rare.Members * remaining
		rare.Members = remaining
		return
	}
	d.Recent[rarest] = x
}

// decay halves the history.
func (d *demand) decay() {
	for i := range d.Recent {
		x := &d.Recent[i]
		x.Members /= 2
		x.CPUMilli /= 2
		x.MemMiB /= 2
	}
	d.HostOnlyCPUMilli /= 2
	d.Recent = slices.DeleteFunc(d.Recent, func(x Class) bool { return x.Members == 0 })
}

// invalidate makes the next decision recompute the score tables and the hosts' scores.
func (d *demand) invalidate() {
	d.epoch++
	d.scoreTablesValid = false
}

// computeWeights derives the scoring values from the expected classes. memberMilli returns the size of one member of a
// class, in thousandths of a GPU. minCPUPerGPU and minMemPerGPU are the lowest ratios of CPU and of memory to GPU
// capacity on any host.
func (d *demand) computeWeights(memberMilli func(class int) int, minCPUPerGPU, minMemPerGPU float64) {
	d.hostBound = d.HostOnlyCPUMilli > 0
	d.weight = 0
	d.classes = d.classes[:0]
	d.cpuMilli = 0
	d.gpuMilli = 0

	for i, class := range d.Expected {
		gpuMilli := float64(class.Members) * float64(memberMilli(i))
		weighted := classWeight{
			weight:           class.Members,
			gpus:             class.Request.GPUs,
			needsCPUOrMemory: class.CPUMilli > 0 || class.MemMiB > 0,
			gpuPerCPU:        ratio(gpuMilli, class.CPUMilli),
			gpuPerMem:        ratio(gpuMilli, class.MemMiB),
		}
		d.classes = append(d.classes, weighted)
		d.weight += class.Members
		// A product below 1 means that this class would use up some host's CPU or memory before its GPUs. For example,
		// a class that needs 16 cores per GPU can fill only half of a host that has 8 per GPU.
		d.hostBound = d.hostBound || weighted.gpuPerCPU*minCPUPerGPU < 1 || weighted.gpuPerMem*minMemPerGPU < 1
		d.cpuMilli += float64(class.CPUMilli)
		d.gpuMilli += float64(gpuMilli) // The conversion prevents a fused multiply-add, so that all machines agree.
	}

	// The ratio covers only members with GPUs, so compute it before adding the CPU of the others.
	d.gpuPerCPU = ratio(d.gpuMilli, int64(d.cpuMilli))
	d.cpuMilli += float64(d.HostOnlyCPUMilli)
}

// unboundedRatio stands for a division by zero. Its product with any amount still fits an int64.
const unboundedRatio = 1e6

func ratio(a float64, b int64) float64 {
	if b == 0 {
		return unboundedRatio
	}
	return min(a/float64(b), unboundedRatio)
}

// Demand returns a pool's recent demand, for a snapshot.
func (c *Cluster) Demand(pool string) Demand { return c.lookupPool(pool).demand.Demand }

// SetDemand restores what Demand returned.
func (c *Cluster) SetDemand(pool string, d Demand) {
	p := c.ensurePool(pool)
	p.demand.Demand = d
	p.demand.invalidate()
}
