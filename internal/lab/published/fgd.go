package published

import (
	"cmp"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// FGD is Fragmentation Gradient Descent (Weng et al., "Beware of Fragmentation", USENIX ATC '23). It picks the
// host whose fragmentation grows least.
//
// A host's fragmentation F is the free GPU capacity, in thousandths, that a typical task cannot use, weighted by
// task frequency. Typical tasks are the most frequent ones that make up 95 % of the workload. If a task fits by
// CPU, GPU count and model (memory is ignored), only GPUs with too little free are unusable. Otherwise, and for a
// CPU-only task, all free capacity is.
//
// The score is 100 / (1 + e^−((F before − F after)/1000)), rounded down. A fractional task gets the host's first
// GPU with the highest score.
const FGD Rule = "fgd"

// typicalPercent is the minimum percentage of the workload that the typical tasks cover.
const typicalPercent = 95

type fgd struct {
	lossTables map[string]*lossTable // by the host's GPU model
	weight     float64               // total occurrences of the typical tasks
	free       []int                 // scratch: a copy of a host's free GPUs
}

func newFGD(hosts []Host, mix []Task) *fgd {
	tasks := typical(mix)
	f := &fgd{lossTables: map[string]*lossTable{}}
	for _, t := range tasks {
		f.weight += float64(t.weight)
	}
	for _, h := range hosts {
		if f.lossTables[h.Model] == nil {
			f.lossTables[h.Model] = newLossTable(h.Model, tasks)
		}
	}
	return f
}

func (f *fgd) score(h *host, t *Task) int {
	score, _ := f.evaluate(h, t)
	return score
}

func (f *fgd) gpu(h *host, t *Task) int {
	_, gpuIndex := f.evaluate(h, t)
	return gpuIndex
}

// evaluate returns the host's score and, for a fractional task, the best GPU. For other tasks gpuIndex is -1.
func (f *fgd) evaluate(h *host, t *Task) (score, gpuIndex int) {
	table := f.lossTables[h.Model]
	f.free = append(f.free[:0], h.free...)
	before := table.row(h.cpu).loss(f.free)
	row := table.row(h.cpu - t.CPUMilli)
	if !t.fractional() {
		clear(f.free[len(f.free)-t.GPUs:]) // Take idle GPUs. They are last, because loss has sorted the list.
		return f.gradient(before - row.loss(f.free)), -1
	}
	score, gpuIndex = noFit, -1
	for g, free := range h.free {
		if free < t.Milli || slices.Contains(h.free[:g], free) { // an equal GPU scores the same
			continue
		}
		copy(f.free, h.free)
		f.free[g] -= t.Milli
		if s := f.gradient(before - row.loss(f.free)); s > score {
			score, gpuIndex = s, g
		}
	}
	return score, gpuIndex
}

// gradient converts a decrease in fragmentation to a score.
func (f *fgd) gradient(decrease int64) int {
	if f.weight == 0 {
		return 50 // the score for no change
	}
	return int(100 / (1 + math.Exp(-float64(decrease)/f.weight/milliGPU)))
}

// typicalTask is a distinct task, ignoring memory, and its number of occurrences.
type typicalTask struct {
	Task
	models string
	weight int64
}

// typical returns the most frequent tasks that make up typicalPercent of the mix.
func typical(mix []Task) []typicalTask {
	found := map[TaskKey]int{}
	var tasks []typicalTask
	for _, t := range mix {
		key := t.Key()
		key.mem = 0
		i, ok := found[key]
		if !ok {
			i = len(tasks)
			found[key] = i
			tasks = append(tasks, typicalTask{Task: t, models: key.models})
			tasks[i].Milli = key.milli
		}
		tasks[i].weight++
	}
	// Ties in frequency go to the larger task, as published.
	slices.SortFunc(tasks, func(a, b typicalTask) int {
		return -cmp.Or(cmp.Compare(a.weight, b.weight), cmp.Compare(a.CPUMilli, b.CPUMilli),
			cmp.Compare(a.Milli, b.Milli), cmp.Compare(a.GPUs, b.GPUs), cmp.Compare(a.models, b.models))
	})
	n, sum := 0, int64(0)
	for ; n < len(tasks) && sum*100 < typicalPercent*int64(len(mix)); n++ {
		sum += tasks[n].weight
	}
	return tasks[:n]
}

// lossTable precomputes fragmentation for one GPU model. It merges tasks with equal GPU requests, and has one row
// per CPU threshold, so that scoring a host takes tens of steps instead of one per task and GPU. Weights are
// integers, so that unchanged fragmentation gives a difference of exactly 0.
//
// For example, if the typical tasks request 4 or 8 cores, there are three rows. On a host with fewer than 4 cores free
// no task fits, from 4 cores on the smaller ones can, and from 8 on all can.
type lossTable struct {
	cpus []int64 // ascending; rows[i] applies below cpus[i], and the last row above them all
	rows []lossRow
}

// lossRow splits the typical tasks into those that cannot use a host at all, and those for which that depends on its
// free GPUs. "Loss" is the fragmentation F, not yet divided by the total weight.
type lossRow struct {
	unusable int64        // weight of the tasks that fit on no host with this CPU and model
	requests []gpuRequest // of the other tasks, in ascending order of milli
}

// gpuRequest is a distinct GPU request and the weight of the tasks that make it.
type gpuRequest struct {
	milli, gpus int
	weight      int64
}

func newLossTable(model string, tasks []typicalTask) *lossTable {
	l := &lossTable{}
	for _, t := range tasks {
		l.cpus = append(l.cpus, t.CPUMilli)
	}
	slices.Sort(l.cpus)
	l.cpus = slices.Compact(l.cpus)
	for i := range len(l.cpus) + 1 {
		var row lossRow
		for _, t := range tasks {
			if t.GPUs > 0 && t.accepts(model) &&
				i > 0 && t.CPUMilli <= l.cpus[i-1] { // A host in row i has at least cpus[i-1] free.
				row.add(gpuRequest{t.Milli, t.GPUs, t.weight})
			} else {
				row.unusable += t.weight
			}
		}
		slices.SortFunc(row.requests, func(a, b gpuRequest) int { return cmp.Compare(a.milli, b.milli) })
		l.rows = append(l.rows, row)
	}
	return l
}

func (r *lossRow) add(w gpuRequest) {
	for i := range r.requests {
		if o := &r.requests[i]; o.milli == w.milli && o.gpus == w.gpus {
			o.weight += w.weight
			return
		}
	}
	r.requests = append(r.requests, w)
}

// row returns the row for an amount of free CPU.
func (l *lossTable) row(cpu int64) *lossRow {
	i, found := slices.BinarySearch(l.cpus, cpu)
	if found {
		i++
	}
	return &l.rows[i]
}

// loss returns the weighted unusable capacity of the free GPUs, in thousandths. It sorts free.
func (r *lossRow) loss(free []int) int64 {
	slices.Sort(free)
	total := stats.Sum(free)
	sum := r.unusable * int64(total)
	tooFull, stranded := 0, 0 // the number of GPUs too full for this request, and their free capacity
	for _, request := range r.requests {
		for tooFull < len(free) && free[tooFull] < request.milli {
			stranded += free[tooFull]
			tooFull++
		}
		if len(free)-tooFull >= request.gpus {
			sum += request.weight * int64(stranded)
		} else {
			sum += request.weight * int64(total)
		}
	}
	return sum
}
