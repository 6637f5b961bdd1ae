// Package usehistory keeps each task's GPU use over time, in memory. A task takes about 3 KB however long it runs,
// because its periods are merged in pairs whenever they fill up. Adding a site's samples costs a pass over them.
package usehistory

import (
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

const (
	maxPeriods = 240
	keptTasks  = 2000 // The histories of at least this many tasks outlive their last sample.
)

// History is safe for concurrent use. Its zero value is empty.
type History struct {
	mu    sync.Mutex
	tasks map[work.TaskID]*series
	peak  int // the most tasks that were sampled at once
}

type series struct {
	first, last time.Time
	step        time.Duration
	periods     []period
}

type period struct {
	computeSum float32
	samples    int32 // those in computeSum
	memoryMiB  int32 // -1 if unknown
}

func unsampled() period { return period{memoryMiB: -1} }

func (p period) merge(o period) period {
	return period{p.computeSum + o.computeSum, p.samples + o.samples, max(p.memoryMiB, o.memoryMiB)}
}

// Add records the samples that a site takes every interval.
func (h *History) Add(now time.Time, interval time.Duration, samples []driver.Sample) {
	byTask := sumByTask(samples)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.tasks == nil {
		h.tasks = map[work.TaskID]*series{}
	}
	for id, p := range byTask { // map order is irrelevant: the tasks are independent
		if h.tasks[id] == nil {
			h.tasks[id] = &series{first: now, step: max(interval, time.Second)}
		}
		h.tasks[id].add(now, p)
	}
	h.peak = max(h.peak, len(byTask))
	if len(h.tasks) > h.peak+2*keptTasks {
		newestFirst := slices.SortedFunc(maps.Keys(h.tasks), func(a, b work.TaskID) int { return h.tasks[b].last.Compare(h.tasks[a].last) })
		for _, id := range newestFirst[h.peak+keptTasks:] {
			delete(h.tasks, id)
		}
	}
}

func sumByTask(samples []driver.Sample) map[work.TaskID]period {
	sums := map[work.TaskID]period{}
	for _, s := range samples {
		p, seen := sums[s.Owner.Task]
		if !seen {
			p = unsampled()
		}
		if s.Compute >= 0 {
			p.computeSum += float32(min(s.Compute, 1))
			p.samples++
		}
		if s.MemMiB >= 0 {
			p.memoryMiB = int32(min(int64(max(p.memoryMiB, 0))+s.MemMiB, math.MaxInt32))
		}
		sums[s.Owner.Task] = p
	}
	return sums
}

func (s *series) add(now time.Time, p period) {
	age := max(now.Sub(s.first), 0)
	for age/s.step >= maxPeriods {
		s.coarsen()
	}
	i := int(age / s.step)
	for len(s.periods) <= i {
		s.periods = append(s.periods, unsampled())
	}
	s.periods[i], s.last = s.periods[i].merge(p), now
}

// coarsen doubles the step.
func (s *series) coarsen() {
	for i, p := range s.periods {
		if i%2 == 1 {
			p = p.merge(s.periods[i/2])
		}
		s.periods[i/2] = p
	}
	s.periods, s.step = s.periods[:(len(s.periods)+1)/2], 2*s.step
}

// Of returns a task's history, which is empty if it has no samples.
func (h *History) Of(id work.TaskID) apitype.UseHistory {
	h.mu.Lock()
	defer h.mu.Unlock()
	out, s := apitype.UseHistory{Points: []apitype.UsePoint{}}, h.tasks[id]
	if s == nil {
		return out
	}
	out.StepS = s.step.Seconds()
	for i, p := range s.periods {
		if p == unsampled() {
			continue
		}
		at := s.first.Add(time.Duration(i) * s.step).UTC().Truncate(time.Second)
		point := apitype.UsePoint{At: at, Compute: -1, MemoryMiB: int64(p.memoryMiB)}
		if p.samples > 0 {
			point.Compute = math.Round(1000*float64(p.computeSum)/float64(p.samples)) / 1000
		}
		out.Points = append(out.Points, point)
	}
	return out
}
