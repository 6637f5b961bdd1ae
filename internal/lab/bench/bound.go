package bench

import (
	"math"
	"slices"
	"sort"

	"github.com/gpupool/gpupool/internal/lab/published"
)

// This file computes an upper bound for the packing benchmark, to show how far any placement rule is from the best
// possible. For example, if every task needs 0.6 of a GPU, no GPU holds two, and no rule can allocate over 60 %.
//
// Identical hosts form a shape, and identical tasks a kind. An item is the part of a task on one GPU, and a pattern is
// a combination of items that fits on one GPU. The computation has three steps:
//
//   1. newBoundProblem groups the hosts and tasks.
//   2. countForced finds the tasks that arrive too early for any rule to reject them.
//   3. solvePercent replaces the limits on items, CPU and memory with prices (Lagrange multipliers), so that each GPU
//      can choose its best pattern independently. It then searches for the prices that give the lowest bound.
//
// All prices are in one vector, with one entry for each kind followed by two for each shape:
//
//	[kind 0, kind 1, ..., CPU of shape 0, memory of shape 0, CPU of shape 1, memory of shape 1, ...]

const (
	boundMilliPerGPU    = 1000     // thousandths of one GPU
	boundStepBudget     = 25e6     // knapsack steps per price search, about 50 ms
	boundMaxEvaluations = 600      // maximum evaluations per search
	boundMaxStalled     = 250      // stop after this many consecutive evaluations improve the bound by less than 1e-5
	boundMargin         = 1 + 1e-9 // covers the relative rounding error of about 1e-12
)

// packingBound returns an upper bound, in percent, on the GPU allocation that any placement rule reaches for these
// tasks in this order. Tasks never end, and a rule must place every task that fits. The bound is the optimum of a
// relaxation that knows the future and may also:
//
//   - move CPU and memory between identical hosts;
//   - split a k-GPU task into k equal one-GPU tasks, on hosts with at least k GPUs;
//   - skip any task that some rule could have rejected (see countForced);
//   - place fractions of tasks, and ignore CPU-only tasks.
//
// This is a cutting-stock linear program over the patterns that can fill a GPU (Gilmore and Gomory, "A linear
// programming approach to the cutting-stock problem", 1961). We minimise its Lagrangian dual (Fisher, "The
// Lagrangian relaxation method for solving integer programming problems", 1981). Any prices give a valid bound, so
// a poor search only loosens it.
//
// The search is deterministic and has a fixed budget. The rest takes one pass over the tasks for each pair of task
// size and host shape.
func packingBound(hosts []published.Host, tasks []published.Task) float64 {
	p := newBoundProblem(hosts, tasks)
	p.countForced()
	return p.solvePercent()
}

// boundProblem is the linear program.
// Sizes are counted in grid units to keep the knapsack small. For example, items of 250 and 500 thousandths of a GPU
// give a grid of 250, the sizes 1 and 2, and 4 slots per GPU.
type boundProblem struct {
	total  float64          // the cluster's capacity, in thousandths of a GPU
	shapes []boundShape     // the groups of identical hosts that have GPUs
	tasks  []published.Task // in order of arrival
	kindOf []int            // each task's index in kinds; -1 = CPU only, or fits nowhere
	kinds  []boundKind      // the groups of identical GPU tasks that fit on an empty host
	grid   int              // greatest common divisor of the sizes, in thousandths of a GPU
	slots  int              // size of a GPU, rounded down to grid units
	sizes  []int            // distinct item sizes in grid units, ascending
}

// boundShape is a group of identical hosts.
type boundShape struct {
	published.Host
	hosts float64 // the number of hosts in the group
	fits  [][]int // the kinds that fit an empty host, by size index
}

// boundKind is a group of identical tasks. An item is the part of such a task that runs on one GPU.
type boundKind struct {
	published.Task
	size            int     // of an item, in grid units
	milli, cpu, mem float64 // of an item: thousandths of a GPU and of a core, MiB
	offered, forced float64 // items offered, items that every rule places
}

// newBoundProblem groups identical hosts and tasks. Invalid hosts hold nothing, and invalid tasks fit nowhere.
func newBoundProblem(hosts []published.Host, tasks []published.Task) *boundProblem {
	p := &boundProblem{tasks: tasks, kindOf: make([]int, len(tasks))}
	known := map[published.Host]int{}
	for _, h := range hosts {
		p.total += boundMilliPerGPU * float64(max(0, h.GPUs))
		s, ok := known[h]
		if !ok {
			s = len(p.shapes)
			known[h] = s
			p.shapes = append(p.shapes, boundShape{Host: h})
		}
		p.shapes[s].hosts++
	}
	p.shapes = slices.DeleteFunc(p.shapes, func(s boundShape) bool { return s.GPUs < 1 || s.CPUMilli < 0 || s.MemMiB < 0 })
	p.addKinds()
	for i := range p.kinds {
		p.kinds[i].size = p.kinds[i].Milli / p.grid
		p.sizes = append(p.sizes, p.kinds[i].size)
	}
	p.sizes = slices.Compact(slices.Sorted(slices.Values(p.sizes)))
	for s := range p.shapes {
		fits := make([][]int, len(p.sizes))
		for i := range p.kinds {
			if sizeIndex := p.sizeIndexOf(i); p.shapes[s].canHost(&p.kinds[i].Task) {
				fits[sizeIndex] = append(fits[sizeIndex], i)
			}
		}
		p.shapes[s].fits = fits
	}
	return p
}

// addKinds fills in kindOf, kinds, grid and slots.
func (p *boundProblem) addKinds() {
	known := map[published.TaskKey]int{}
	for j, t := range p.tasks {
		k := t.Key()
		i, ok := known[k]
		if !ok {
			i = -1
			if slices.ContainsFunc(p.shapes, func(s boundShape) bool { return s.canHost(&t) }) {
				i = len(p.kinds)
				n := float64(t.GPUs)
				p.kinds = append(p.kinds, boundKind{
					Task:  t,
					milli: float64(t.Milli),
					cpu:   float64(t.CPUMilli) / n,
					mem:   float64(t.MemMiB) / n,
				})
				for rest := t.Milli; rest > 0; { // Euclid's greatest common divisor
					p.grid, rest = rest, p.grid%rest
				}
			}
			known[k] = i
		}
		p.kindOf[j] = i
		if i >= 0 {
			p.kinds[i].offered += float64(t.GPUs)
		}
	}
	p.slots = boundMilliPerGPU / max(1, p.grid)
}

// canHost reports whether t is a valid GPU task that fits an empty host.
func (s *boundShape) canHost(t *published.Task) bool {
	return t.GPUs > 0 && t.GPUs <= s.GPUs &&
		t.Milli > 0 && t.Milli <= boundMilliPerGPU &&
		(t.GPUs == 1 || t.Milli == boundMilliPerGPU) && // Only a one-GPU task can be fractional.
		t.CPUMilli >= 0 && t.CPUMilli <= s.CPUMilli &&
		t.MemMiB >= 0 && t.MemMiB <= s.MemMiB &&
		(len(t.Models) == 0 || slices.Contains(t.Models, s.Model))
}

// sizeIndexOf returns the index of the size of a kind.
func (p *boundProblem) sizeIndexOf(kind int) int {
	sizeIndex, _ := slices.BinarySearch(p.sizes, p.kinds[kind].size)
	return sizeIndex
}

// countForced counts the items of each kind that every rule must place, because they arrive before the cluster can
// be full. A task is rejected only if every eligible host lacks GPUs, CPU or memory. We call such a host blocked.
//
// The idea is to compare the least that it takes to block all hosts with the most that the earlier tasks can have
// consumed. To express both in GPUs, take any CPU weight a and memory weight b, and define:
//
//   - a host's blocking cost: min(GPUs to fill, a·CPU to consume, b·memory to consume);
//   - a task's payment: max(GPUs that it helps to fill, a·CPU, b·memory).
//
// The tasks on a blocked host have paid at least its cost. So while all earlier tasks together pay less than the
// eligible hosts cost, one of these hosts still fits the task. We try the weights that equalise the three
// resources of each host shape.
//
// A GPU is filled when less is free than the task needs. Another task contributes its size divided by the smallest
// amount that fills the GPU, up to 1.
//
// For example, take ten 8-GPU hosts and consider only GPUs. One busy GPU blocks a host for an 8-GPU task, so the hosts
// cost 10 in total. Each earlier 1-GPU task pays 1, so an 8-GPU task that follows nine of them must be placed.
func (p *boundProblem) countForced() {
	firstRejection := make([]int, len(p.kinds)) // the earliest position at which each kind can be rejected
	paid := make([]float64, len(p.tasks))       // paid[j] is the total payment of the tasks before task j
	for sizeIndex, size := range p.sizes {
		// This is the smallest multiple of the grid that leaves too little of a GPU for an item of this size.
		milliToFillGPU := float64(p.grid * ((boundMilliPerGPU-size*p.grid)/p.grid + 1))
		for _, s := range p.shapes {
			cpuWeight := float64(s.GPUs) / float64(max(1, s.CPUMilli))
			memWeight := float64(s.GPUs) / float64(max(1, s.MemMiB))
			sum := 0.0
			for j := range p.tasks {
				t := &p.tasks[j]
				paid[j] = sum
				sum += max(cpuWeight*float64(t.CPUMilli), memWeight*float64(t.MemMiB),
					float64(t.GPUs)*min(1, float64(t.Milli)/milliToFillGPU), 0)
			}
			for i, cost := range p.blockingCosts(sizeIndex, cpuWeight, memWeight) {
				// Find the first position at which the earlier tasks have paid enough to block every eligible host.
				firstRejection[i] = max(firstRejection[i], sort.SearchFloat64s(paid, cost/boundMargin))
			}
		}
	}

	for j, i := range p.kindOf {
		if i >= 0 && j < firstRejection[i] {
			p.kinds[i].forced += float64(p.kinds[i].GPUs)
		}
	}
}

// blockingCosts returns the total blocking cost of the eligible hosts for each kind of the given size, and 0 for other
// kinds.
func (p *boundProblem) blockingCosts(sizeIndex int, cpuWeight, memWeight float64) []float64 {
	costs := make([]float64, len(p.kinds))
	for _, s := range p.shapes {
		for _, i := range s.fits[sizeIndex] {
			k := &p.kinds[i]
			gpusToBlockHost := float64(s.GPUs - k.GPUs + 1)
			costs[i] += s.hosts * min(gpusToBlockHost, cpuWeight*float64(s.CPUMilli-k.CPUMilli), memWeight*float64(s.MemMiB-k.MemMiB))
		}
	}
	return costs
}

// solvePercent minimises the dual in two stages. The first uses one price per size, which suffices unless CPU, memory
// or GPU models are scarce. The second refines that with one price per kind.
func (p *boundProblem) solvePercent() float64 {
	bestBound := 0.0 // Total demand is a trivial bound.
	for _, k := range p.kinds {
		bestBound += k.offered * k.milli
	}
	if bestBound == 0 {
		return 0 // This includes a cluster without GPUs.
	}

	d := newBoundDual(p)
	stepsPerEvaluation := len(p.shapes) * (p.slots*len(p.sizes) + len(p.kinds))
	tries := min(boundMaxEvaluations, boundStepBudget/stepsPerEvaluation)
	prices := make([]float64, len(d.scale))

	// Each stage maps the prices to its search variables. In bySize, the kinds of one size share a variable, and the
	// CPU and memory prices follow the sizes. In byKind, every price has its own variable.
	bySize := make([]int, len(d.scale))
	byKind := make([]int, len(d.scale))
	for j := range prices {
		byKind[j] = j
		if j < len(p.kinds) {
			bySize[j] = p.sizeIndexOf(j)
		} else {
			bySize[j] = len(p.sizes) + j - len(p.kinds)
		}
	}

	for _, variableOf := range [][]int{bySize, byKind} {
		x := make([]float64, slices.Max(variableOf)+1)
		for j, v := range variableOf {
			x[v] = prices[j]
		}
		bound, x := minimizeConvex(d.objective(variableOf), x, tries)
		for j, v := range variableOf {
			prices[j] = x[v]
		}
		bestBound = min(bestBound, bound)
	}
	return min(100, bestBound/p.total*100*boundMargin)
}

// boundDual is the Lagrangian dual. Its variables are one price per kind (per item), followed by two per host
// shape (per millicore and per MiB). Prices are in thousandths of a GPU.
type boundDual struct {
	*boundProblem
	scale              []float64 // each price's unit in the search
	prices, gradient   []float64 // gradient is a subgradient of the bound at prices
	bestKindBySize     []int     // the kind whose items gain most
	maxGain            []float64 // by capacity in grid units: the best pattern's gain
	lastSizeByCapacity []int     // a size index in the best pattern; -1 = use a smaller capacity
}

func newBoundDual(p *boundProblem) *boundDual {
	n := len(p.kinds) + 2*len(p.shapes)
	d := &boundDual{
		boundProblem:       p,
		scale:              slices.Repeat([]float64{boundMilliPerGPU}, len(p.kinds)),
		prices:             make([]float64, n),
		gradient:           make([]float64, n),
		bestKindBySize:     make([]int, len(p.sizes)),
		maxGain:            make([]float64, p.slots+1),
		lastSizeByCapacity: make([]int, p.slots+1),
	}
	for _, s := range p.shapes {
		gpus := boundMilliPerGPU * float64(s.GPUs)
		d.scale = append(d.scale, gpus/float64(max(1, s.CPUMilli)), gpus/float64(max(1, s.MemMiB)))
	}
	return d
}

// objective returns the bound as a function of scaled variables x, where price j is x[variableOf[j]].
func (d *boundDual) objective(variableOf []int) func(x, gradient []float64) float64 {
	return func(x, gradient []float64) float64 {
		for j, v := range variableOf {
			d.prices[j] = x[v] * d.scale[j]
		}
		bound := d.bound()
		clear(gradient)
		for j, v := range variableOf {
			gradient[v] += d.gradient[j] * d.scale[j]
		}
		return bound
	}
}

// bound evaluates the dual, in thousandths of a GPU, and sets gradient. It is the sum of:
//
//   - for each kind, price × offered items (forced items if the price is negative);
//   - for each host, price × capacity for CPU and memory (0 if the price is negative);
//   - for each GPU, the gain of the best pattern.
//
// An item's gain is its size minus the prices of its kind, CPU and memory. The first two terms bound the prices
// that any placement pays, and the third bounds its remaining value.
func (d *boundDual) bound() float64 {
	bound := 0.0
	for i, k := range d.kinds {
		d.gradient[i] = k.offered
		if d.prices[i] < 0 {
			d.gradient[i] = k.forced
		}
		bound += d.prices[i] * d.gradient[i]
	}
	for s := range d.shapes {
		shape := &d.shapes[s]
		cpuIndex := len(d.kinds) + 2*s // of the shape's price in the vector
		memIndex := cpuIndex + 1
		for r, supply := range []int64{shape.CPUMilli, shape.MemMiB} {
			d.gradient[cpuIndex+r] = shape.hosts * float64(supply)
			if d.prices[cpuIndex+r] < 0 {
				d.gradient[cpuIndex+r] = 0
			}
			bound += d.prices[cpuIndex+r] * d.gradient[cpuIndex+r]
		}
		gpus := shape.hosts * float64(shape.GPUs)
		bound += gpus * d.bestPatternGain(shape, d.prices[cpuIndex], d.prices[memIndex])

		// The gradient is supply minus use. Walk back through the best pattern, and subtract what its items use.
		for capacity := d.slots; capacity > 0; {
			sizeIndex := d.lastSizeByCapacity[capacity]
			if sizeIndex < 0 {
				capacity--
				continue
			}
			k := &d.kinds[d.bestKindBySize[sizeIndex]]
			d.gradient[d.bestKindBySize[sizeIndex]] -= gpus
			d.gradient[cpuIndex] -= gpus * k.cpu
			d.gradient[memIndex] -= gpus * k.mem
			capacity -= k.size
		}
	}
	return bound
}

// bestPatternGain solves the unbounded knapsack for one GPU of a shape, and returns the best gain.
func (d *boundDual) bestPatternGain(shape *boundShape, cpuPrice, memPrice float64) float64 {
	for capacity := range d.maxGain {
		d.maxGain[capacity] = 0
		d.lastSizeByCapacity[capacity] = -1
	}
	bestGain := 0.0
	for sizeIndex, fits := range shape.fits {
		gain := bestGain
		for _, i := range fits {
			k := &d.kinds[i]
			if g := k.milli - d.prices[i] - cpuPrice*k.cpu - memPrice*k.mem; g > gain {
				gain = g
				d.bestKindBySize[sizeIndex] = i
			}
		}
		if gain == bestGain {
			continue // A smaller size, or no item, gains as much.
		}
		bestGain = gain
		size := d.sizes[sizeIndex]
		// Try adding one such item to the best pattern for the remaining capacity.
		for capacity := size; capacity <= d.slots; capacity++ {
			if with := d.maxGain[capacity-size] + gain; with > d.maxGain[capacity] {
				d.maxGain[capacity] = with
				d.lastSizeByCapacity[capacity] = sizeIndex
			}
		}
	}
	return d.maxGain[d.slots]
}

// minimizeConvex returns the lowest value found for a convex function, and its argument. It uses Shor's
// r-algorithm ("Minimization Methods for Non-Differentiable Functions", 1985): subgradient descent with space
// dilation along the difference of successive subgradients, which follows narrow valleys well.
func minimizeConvex(f func(x, gradient []float64) float64, x []float64, tries int) (minValue float64, argMin []float64) {
	stepSize := 0.1
	stalled := 0 // consecutive tries without real progress
	gradient := make([]float64, len(x))
	prevGradient := make([]float64, len(x))
	direction := make([]float64, len(x))
	var dilations [][]float64 // unit vectors
	minValue = f(x, gradient)
	argMin = slices.Clone(x)
	for tries > 0 && stalled < boundMaxStalled {
		// Transform the gradient into the dilated space and back, which gives the search direction.
		copy(direction, gradient)
		for _, r := range dilations {
			dilate(direction, r)
		}
		length := math.Sqrt(dot(direction, direction))
		if length == 0 {
			break // This is the minimum.
		}
		for _, r := range slices.Backward(dilations) {
			dilate(direction, r)
		}
		copy(prevGradient, gradient)

		// Step against that direction until the function stops falling. Long searches increase the step size.
		steps := 0
		for downhill := true; downhill && tries > 0; tries-- {
			stalled++
			steps++
			if steps%3 == 0 {
				stepSize *= 1.1
			}
			addScaled(x, -stepSize/length, direction)
			if value := f(x, gradient); value < minValue {
				if value < minValue*(1-1e-5) {
					stalled = 0
				}
				minValue = value
				copy(argMin, x)
			}
			downhill = dot(direction, gradient) > 0
		}
		if steps == 1 {
			stepSize *= 0.95
		}

		// Add a dilation along the change in the gradient.
		r := slices.Clone(gradient)
		addScaled(r, -1, prevGradient)
		for _, q := range dilations {
			dilate(r, q)
		}
		length = math.Sqrt(dot(r, r))
		if length > 0 {
			addScaled(r, 1/length-1, r) // This scales r to unit length.
			dilations = append(dilations, r)
		}
	}
	return minValue, argMin
}

// dilate scales the component of v along a unit vector to one third.
func dilate(v, unit []float64) { addScaled(v, (1.0/3-1)*dot(v, unit), unit) }

func dot(a, b []float64) (sum float64) {
	for i, v := range a {
		sum += v * b[i]
	}
	return sum
}

// addScaled adds f times b to a.
func addScaled(a []float64, f float64, b []float64) {
	for i, v := range b {
		a[i] += f * v
	}
}
