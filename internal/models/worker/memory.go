package worker

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// Device is the memory of a GPU or MIG instance at one moment.
type Device struct {
	ID       string
	TotalMiB int64
	UsedMiB  int64
	ByPID    map[int]int64 // empty, or in the host's numbers, inside a PID namespace
}

// measureEvery is the interval between measurements, besides those after an engine's start and its first sleep and wake.
const measureEvery = 5 * time.Second

// sample is one measurement of the worker's memory.
type sample struct {
	began       time.Time
	devices     []Device // nil if unknown
	hostFreeMiB int64
	usage       map[*process]usage
}

// usage is the memory that one engine holds.
type usage struct {
	deviceMiB []int64 // by index in sample.devices
	gpuMiB    int64   // the largest of those
	hostMiB   int64

	cpu          time.Duration
	waitsForDisk bool
}

// measure samples the devices and these engines. Any goroutine may call it. It asks NVML and reads the whole process
// table, which is too slow for the path of a switch.
func (o *Options) measure(ctx context.Context, processes ...*process) sample {
	return o.measureKnown(ctx, false, processes)
}

// rescanEvery is how often a settled worker reads the whole process table. That finds only the processes that were
// started and orphaned between two measurements.
const rescanEvery = 5 * time.Minute

// measureKnown is measure. With known set, it follows each engine's last members instead of reading the process table.
func (o *Options) measureKnown(ctx context.Context, known bool, processes []*process) sample {
	s := sample{began: time.Now(), usage: map[*process]usage{}}
	if o.Devices != nil {
		var err error
		if s.devices, err = o.Devices(ctx); err != nil && ctx.Err() == nil {
			o.logf("cannot measure GPU memory: %s", err)
		}
	}
	if o.HostFree != nil {
		s.hostFreeMiB = o.HostFree()
	}
	groups := sync.OnceValue(proc.Groups)
	for _, p := range processes {
		u, hostKiB := usage{deviceMiB: make([]int64, len(s.devices))}, int64(0)
		cacheKiB := p.command.OffloadMiB << 10 // Every rank maps the whole host cache, which must count only once.
		var pids []int
		if last := p.members.Load(); known && last != nil {
			pids = proc.WithDescendants(*last)
		} else {
			pids = groups()(p.cmd.Process.Pid)
		}
		p.members.Store(&pids)
		for _, pid := range pids {
			status := proc.ReadCounters(proc.Path(pid, "status"))
			hostKiB += status["RssAnon:"] + max(status["RssShmem:"]-cacheKiB, 0)
			stat := proc.Stat(pid)
			u.cpu = u.cpu + proc.CPUTime(pid)
			u.waitsForDisk = u.waitsForDisk || len(stat) > 0 && stat[0] == "D"
			for i, d := range s.devices {
				u.deviceMiB[i] += d.ByPID[pid]
				u.gpuMiB = max(u.gpuMiB, u.deviceMiB[i])
			}
		}
		u.hostMiB = (hostKiB + cacheKiB) >> 10
		s.usage[p] = u
	}
	return s
}

// survey measures all engines in the background.
func (w *worker) survey() {
	if w.surveying {
		return
	}
	w.surveying = true
	processes, changes := w.processes(), w.changes
	known := w.isSettled() && time.Since(w.scanned) < rescanEvery
	if !known {
		w.scanned = time.Now()
	}
	go func() {
		s := w.o.measureKnown(context.Background(), known, processes)
		w.post(func() {
			w.surveying = false
			w.record(s)
			for _, r := range w.replicas { // order: the iterations are independent
				u, measured := s.usage[r.process]
				if measured {
					r.watchStart(u, s.began)
				}
				if measured && r.Changes == "" && r.changedAt.Before(s.began) && (s.devices != nil || w.o.Devices == nil) {
					r.GPUMiB, r.HostMiB = u.gpuMiB, steady(r.HostMiB, u.hostMiB)
				}
			}
			if changes == w.changes {
				w.updateCapacity(s)
			} else if w.isSettled() {
				w.survey()
			}
		})
	}()
}

// record keeps the newest view of free memory.
func (w *worker) record(s sample) {
	if s.began.Before(w.sampled.began) {
		return
	}
	s.hostFreeMiB, s.usage = steady(w.sampled.hostFreeMiB, s.hostFreeMiB), nil
	if s.devices == nil {
		s.devices = w.sampled.devices
	}
	w.sampled = s
}

// steady ignores small changes of a figure that always moves a little, so that they do not each cause a report.
func steady(old, now int64) int64 {
	if old > 0 && max(now-old, old-now) <= max(old/32, 16) {
		return old
	}
	return now
}

// updateCapacity sets the capacity to what is free plus what the engines hold. It keeps the last value unless that
// sum can be trusted: while an engine changes, the two are not of the same moment, and an engine that seems to hold
// nothing is probably one whose processes NVML reports under other numbers.
func (w *worker) updateCapacity(s sample) {
	if len(s.devices) == 0 || !w.isSettled() {
		return
	}
	for _, r := range w.replicas { // order: any
		if r.process != nil && s.usage[r.process].gpuMiB == 0 && !r.checkpointed {
			return
		}
	}
	for i, d := range s.devices {
		usable := d.TotalMiB - d.UsedMiB
		for _, u := range s.usage { // order: a sum
			usable += u.deviceMiB[i]
		}
		usable = max(min(usable, d.TotalMiB), 1)
		if i == 0 || usable < w.capacityMiB {
			w.capacityMiB = usable
		}
	}
}

// usableMiB is the memory on each device that the engines may use together; 0 means unknown.
func (w *worker) usableMiB() int64 {
	if limit := w.limitMiB(); limit > 0 && !w.o.Freezes {
		return min(limit, cmp.Or(w.capacityMiB, limit))
	}
	return w.capacityMiB
}

func (w *worker) limitMiB() int64 { return cmp.Or(w.want.LimitMiB, w.o.LimitMiB) }

// An engine of unknown size gets a part of the usable memory, so that it can still wake once others have left their
// residue on the GPU. If it does not fit in that, it gets nearly all.
const (
	modestPercent = 70
	greedyPercent = 95
)

// memoryFor tells an engine its share of the devices.
func (w *worker) memoryFor(e protocol.Engine, greedy bool) engine.Memory {
	m := engine.Memory{BudgetMiB: e.GPUMiB, KVMiB: e.KVMiB, KVTokens: e.KVTokens}
	for i, d := range placed(w.sampled.devices, e.Placement) {
		if free := max(d.TotalMiB-d.UsedMiB, 1); i == 0 || free < m.FreeMiB {
			m.FreeMiB = free
		}
		m.TotalMiB = max(m.TotalMiB, d.TotalMiB)
	}
	switch {
	case m.BudgetMiB > 0:
	case greedy:
		m.BudgetMiB = w.usableMiB() * greedyPercent / 100
	default:
		m.BudgetMiB = w.usableMiB() * modestPercent / 100
	}
	return m
}
