package ray

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// SliceLabel is the node label that selects a slice: @ray.remote(num_gpus=1, label_selector={"gpupool/slice":
// "3g.40gb"}).
const SliceLabel = "gpupool/slice"

// workerShape is the size of a worker task: one Ray node, or a gang of identical nodes.
// A slice is a MIG profile or a fraction of a GPU.
type workerShape struct {
	slice   string // the slice behind each Ray GPU; "" = a whole GPU
	gpus    int    // per node
	cpus    int    // Ray's logical CPUs per node
	members int
}

func (s workerShape) totalGPUs() int { return s.gpus * s.members }

// worker is the autoscaler's view of one worker task.
type worker struct {
	workerShape
	task       uint64
	queued     bool
	joined     int // members that are usable Ray nodes now
	everJoined bool

	unneededPolls int // consecutive polls in which it was queued without demand
}

// limits are a cluster's scaling bounds and worker defaults.
type limits struct {
	minGPUs, maxGPUs int
	slice            string // the slice for requests without SliceLabel
	cpus             int    // default CPUs per GPU

	rejectedUntil map[workerShape]time.Time // shapes that the server rejected, and when to retry them
}

func (l limits) rejected(s workerShape) bool { return time.Now().Before(l.rejectedUntil[s]) }

// plan is the result of one autoscaling decision.
type plan struct {
	launch     []workerShape // workers to submit
	unneeded   []uint64      // queued workers that no demand needs
	infeasible []demand      // requests that no worker can satisfy
	atLimit    bool          // maxGPUs left some demand unmet
}

// plan decides which workers to submit and cancel. It packs demand onto existing and pending nodes first, because
// Ray keeps reporting a request for a while after its node has joined.
//
// There are two bin packings. byFree places pending tasks, actors and placement groups on the nodes' free resources.
// byTotal then places the cluster's minimum size on their total resources. Whatever does not fit becomes a new worker,
// and a queued worker that neither packing uses is unneeded.
func (l limits) plan(s State, ws []worker) (out plan) {
	byFree := l.newPacking(s, ws, func(n node) resources { return n.free })
	for _, d := range s.pending {
		out.infeasible = append(out.infeasible, byFree.place(d)...)
	}
	out.launch = byFree.takeLaunches()
	out.atLimit = byFree.atLimit
	byFree.atLimit = false

	// A placement group is launched whole or not at all, so save the packing before each and restore it on failure.
	// byFree.atLimit starts as false for each group, and so tells whether that group ran into maxGPUs.
	for _, gang := range s.gangs {
		savedGPUCount, savedBins := byFree.gpuCount, byFree.cloneBins()
		for _, d := range mergeColocated(gang) {
			out.infeasible = append(out.infeasible, byFree.place(d)...)
		}
		shapes := byFree.asGang(byFree.takeLaunches())
		if byFree.atLimit || len(shapes) > 0 && l.rejected(shapes[0]) { // Roll this placement group back.
			out.atLimit = out.atLimit || byFree.atLimit
			byFree.atLimit = false
			byFree.gpuCount = savedGPUCount
			byFree.bins = savedBins
			continue
		}
		out.launch = append(out.launch, shapes...)
	}

	// request_resources and minGPUs set a floor on total capacity, whether or not it is in use.
	byTotal := l.newPacking(s, ws, func(n node) resources { return n.total })
	byTotal.gpuCount = byFree.gpuCount
	for _, shape := range out.launch {
		for range shape.members {
			byTotal.add(shape)
		}
	}
	for _, d := range s.requested {
		out.infeasible = append(out.infeasible, byTotal.place(d)...)
	}
	byTotal.ensureMinGPUs(l.minGPUs)
	out.launch = append(out.launch, byTotal.takeLaunches()...)
	out.atLimit = out.atLimit || byTotal.atLimit

	for _, w := range ws {
		if w.queued && !byFree.uses(w.task) && !byTotal.uses(w.task) {
			out.unneeded = append(out.unneeded, w.task)
		}
	}
	return out
}

// mergeColocated merges the bundles that must share a node into one request.
func mergeColocated(gang []demand) (out []demand) {
	indexOf := map[string]int{}
	for _, d := range gang {
		i, seen := indexOf[d.affinity]
		if d.affinity == "" || !seen {
			indexOf[d.affinity] = len(out)
			d.needs = maps.Clone(d.needs)
			out = append(out, d)
			continue
		}
		for k, v := range d.needs { // map order is irrelevant: resources are independent
			out[i].needs[k] += v
		}
	}
	return out
}

// packing is a first-fit bin packing of requests onto nodes.
type packing struct {
	limits
	bins     []*bin
	gpuCount int  // including pending and planned workers
	atLimit  bool // maxGPUs prevented a launch
}

// cloneBins returns a deep copy of the bins, for rolling back a gang.
func (p *packing) cloneBins() (out []*bin) {
	for _, b := range p.bins {
		c := *b
		c.free = maps.Clone(b.free)
		c.antiAffinity = maps.Clone(b.antiAffinity)
		out = append(out, &c)
	}
	return out
}

// bin is the remaining capacity of an existing or future node.
type bin struct {
	workerShape
	free         resources
	labels       map[string]string
	antiAffinity map[string]bool // anti-affinity keys of the requests placed here
	task         uint64          // the pending worker; 0 if the node has joined or is only planned
	pending      bool            // the node has not joined yet
	needsLaunch  bool            // planned, and not yet returned by takeLaunches
	used         bool            // a request or the cluster's minimum needs it
}

// newPacking starts a packing with a bin for each usable node, and one for each worker's node that has not joined yet.
func (l limits) newPacking(s State, ws []worker, capacity func(node) resources) *packing {
	p := &packing{limits: l}
	for _, n := range s.nodes {
		if n.usable() {
			p.bins = append(p.bins, &bin{
				workerShape:  workerShape{gpus: int(n.total[gpus]), members: 1},
				free:         maps.Clone(capacity(n)),
				labels:       n.labels,
				antiAffinity: map[string]bool{},
			})
		}
	}
	for _, w := range ws {
		p.gpuCount += w.totalGPUs()
		for range w.members - w.joined {
			p.add(w.workerShape).task = w.task
		}
	}
	return p
}

// add adds a bin for a node that has not joined yet.
func (p *packing) add(s workerShape) *bin {
	s.members = 1
	b := &bin{
		workerShape:  s,
		free:         resources{gpus: float64(s.gpus), cpus: float64(s.cpus)},
		labels:       map[string]string{},
		antiAffinity: map[string]bool{},
		pending:      true,
	}
	if s.slice != "" {
		b.labels[SliceLabel] = s.slice
	}
	p.bins = append(p.bins, b)
	return b
}

// place packs d.count copies of a request, and plans new nodes for any that do not fit. It returns d if no worker
// can satisfy it. A CPU-only request never causes a launch, and only one copy of it is packed.
func (p *packing) place(d demand) (infeasible []demand) {
	if d.needs[gpus] == 0 {
		p.firstFit(d)
		return nil
	}
	for range d.count {
		if p.firstFit(d) {
			continue
		}
		// No bin has room, so plan a node that is sized for this request.
		s := workerShape{
			slice: p.slice,
			gpus:  ceilCount(d.needs[gpus]),
			cpus:  max(p.cpus*ceilCount(d.needs[gpus]), ceilCount(d.needs[cpus])),
		}
		for _, l := range d.labels {
			if l.key == SliceLabel && !l.negated && len(l.values) > 0 {
				s.slice = l.values[0]
			}
		}
		if s.gpus > 1 { // A worker has either one slice or whole GPUs.
			s.slice = ""
		}
		b := p.add(s)
		if b.fits(d) && p.markForLaunch(b) {
			b.take(d)
			continue
		}
		p.bins = p.bins[:len(p.bins)-1] // Undo the add.
		if p.atLimit {
			return nil
		}
		return []demand{d}
	}
	return nil
}

// markForLaunch plans a node. It returns false if the shape was rejected or the node would exceed maxGPUs.
func (p *packing) markForLaunch(b *bin) bool {
	if p.rejected(b.workerShape) {
		return false
	}
	if p.gpuCount+b.gpus > p.maxGPUs {
		p.atLimit = true
		return false
	}
	p.gpuCount += b.gpus
	b.needsLaunch = true
	return true
}

// ceilCount rounds x up, to at most maxCount.
func ceilCount(x float64) int { return int(math.Ceil(min(x, maxCount))) }

// firstFit places one copy of d in the first bin that it fits, and reports whether there was such a bin.
func (p *packing) firstFit(d demand) bool {
	i := slices.IndexFunc(p.bins, func(b *bin) bool { return b.fits(d) })
	if i >= 0 {
		p.bins[i].take(d)
	}
	return i >= 0
}

// ensureMinGPUs marks the bins that hold the first n GPUs as used, and plans nodes for any shortfall.
func (p *packing) ensureMinGPUs(n int) {
	for _, b := range p.bins {
		if n > 0 && b.gpus > 0 {
			b.used = true
			n -= b.gpus
		}
	}
	for range n {
		p.markForLaunch(p.add(workerShape{slice: p.slice, gpus: 1, cpus: p.cpus}))
	}
}

// takeLaunches returns the nodes planned since the last call, as separate workers.
func (p *packing) takeLaunches() (out []workerShape) {
	for _, b := range p.bins {
		if b.needsLaunch {
			out = append(out, b.workerShape)
			b.needsLaunch = false
		}
	}
	return out
}

// asGang merges planned workers into one gang. Its members are identical, so each is enlarged to the largest. If that
// would exceed maxGPUs, the workers stay separate: the placement group can still run, but gets its nodes one by one.
func (p *packing) asGang(workers []workerShape) []workerShape {
	gang := workerShape{members: len(workers)}
	otherGPUs := p.gpuCount
	for _, w := range workers {
		gang.gpus = max(gang.gpus, w.gpus)
		gang.cpus = max(gang.cpus, w.cpus)
		gang.slice = cmp.Or(gang.slice, w.slice)
		otherGPUs -= w.gpus
	}
	if len(workers) == 0 || otherGPUs+gang.totalGPUs() > p.maxGPUs {
		return workers
	}
	p.gpuCount = otherGPUs + gang.totalGPUs()
	return []workerShape{gang}
}

func (p *packing) uses(task uint64) bool {
	return slices.ContainsFunc(p.bins, func(b *bin) bool { return b.task == task && b.used })
}

// epsilon is below Ray's resolution for fractional resources.
const epsilon = 1e-5

// available returns the free amount of a resource. Every node has 1 of each implicit resource, and lists it only
// while some is in use (Ray's autoscaler/v2/scheduler.py). Ray Serve requests one to limit its replicas per node.
func (b *bin) available(resource string) float64 {
	free, listed := b.free[resource]
	if !listed && strings.HasPrefix(resource, "node:__internal_implicit_resource_") {
		return 1
	}
	return free
}

func (b *bin) fits(d demand) bool {
	for k, v := range d.needs { // map order is irrelevant: any shortage gives the same result
		if b.pending && (k == "memory" || k == "object_store_memory") { // Memory is unknown until the node joins.
			continue
		}
		if b.available(k)+epsilon < v {
			return false
		}
	}
	for _, l := range d.labels {
		listed := slices.Contains(l.values, b.labels[l.key])
		if listed == l.negated { // The label must be one of the values or, if negated, none of them.
			return false
		}
	}
	return d.antiAffinity == "" || !b.antiAffinity[d.antiAffinity]
}

// take deducts one copy of d from the bin.
func (b *bin) take(d demand) {
	for k, v := range d.needs { // map order is irrelevant: resources are independent
		b.free[k] = b.available(k) - v
	}
	b.antiAffinity[d.antiAffinity] = true
	b.used = true
}
