package serving

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

const (
	reloadBase    = 200 * time.Millisecond // for the calls around a reload; an assumption
	expertsPerGiB = 700 * time.Millisecond // Experts are reloaded one by one (vLLM pull request 48382).
)

// diskRead is an engine's turn on its host's one disk, which serves starts and reloads in order.
type diskRead struct {
	engine     *simEngine
	begin, end work.Time
	delay      time.Duration // that the wait for its turn adds to the engine's start or reload
}

// readWeights queues a read, and returns how long the engine's start or reload takes. That is a function of the time
// until the weights are loaded. A loader that is slower than the disk leaves it to the next read meanwhile.
func (cl *cluster) readWeights(e *simEngine, total func(loaded time.Duration) time.Duration) time.Duration {
	loaderPerGiB := cmp.Or(cl.costs.ReloadPerGiB, cost.ReloadPerGiB)
	diskPerGiB := cmp.Or(cl.costs.DiskPerGiB, loaderPerGiB)
	switch {
	case e.Started() && e.spec.Memory.HasFastLoader(): // A start gains little, since most of it is not reading.
		loaderPerGiB = diskPerGiB
	case e.Started() && e.spec.Decode.perRequest == expertsPerRequest:
		loaderPerGiB = max(loaderPerGiB, expertsPerGiB)
	}
	queue := slices.DeleteFunc(cl.diskReads[e.worker.Host], func(r diskRead) bool { return r.end <= cl.now })
	begin := cl.now
	if len(queue) > 0 {
		begin = queue[len(queue)-1].end
	}
	loading := e.spec.Memory.ReadTime(max(diskPerGiB, loaderPerGiB))
	took := total(begin.Sub(cl.now) + loading)
	cl.diskReads[e.worker.Host] = append(queue, diskRead{e, begin, begin.Add(e.spec.Memory.ReadTime(diskPerGiB)), took - total(loading)})
	return took
}

// reloadTime queues the read of a running engine, and returns the time until that engine can serve.
func (cl *cluster) reloadTime(e *simEngine) time.Duration {
	return cl.readWeights(e, func(loaded time.Duration) time.Duration { return reloadBase + loaded })
}

// startTime queues the read of a new engine, and returns the time of its start. The published time includes reading the
// weights from an idle disk. A faster one does little for Python's engines.
func (cl *cluster) startTime(e *simEngine, published time.Duration) time.Duration {
	return cl.readWeights(e, func(loaded time.Duration) time.Duration {
		extra := loaded - e.spec.Memory.ReadTime(cost.ReloadPerGiB)
		if extra < 0 && e.spec.Memory.Python {
			return published
		}
		return max(published+extra, published/4)
	})
}

// abandonRead frees the disk of an engine that is stopped, so that the reads behind it end sooner.
func (cl *cluster) abandonRead(e *simEngine) {
	queue := cl.diskReads[e.worker.Host]
	i := slices.IndexFunc(queue, func(r diskRead) bool { return r.engine == e && r.end > cl.now })
	if i < 0 {
		return
	}
	freed := queue[i].end.Sub(max(queue[i].begin, cl.now))
	queue = slices.Delete(queue, i, i+1)
	cl.diskReads[e.worker.Host] = queue
	for ; i < len(queue); i++ {
		r := &queue[i]
		gain := min(freed, r.delay)
		r.begin, r.end, r.delay = r.begin.Add(-freed), r.end.Add(-freed), r.delay-gain
		cl.hasten(r.engine, gain)
	}
}

// hasten shortens an engine's start or reload.
func (cl *cluster) hasten(e *simEngine, by time.Duration) {
	if !e.Started() {
		e.startTime, e.startupLeft = e.startTime-by, max(e.startupLeft-by, 1)
	}
	if e.Desired() == phase.Awake && e.transitionEnd > cl.now {
		e.transitionEnd = max(e.transitionEnd.Add(-by), cl.now)
		e.transitionSeq = cl.events.add(simEvent{at: e.transitionEnd, engine: e})
	}
}

// takeOver reads a model's weights into the engine of another model of its family, which wakes first if it must.
func (cl *cluster) takeOver(c event.SetEngineState, wake time.Duration) {
	w := cl.workers[c.Worker]
	e := w.engines[c.ReloadFrom]
	if e.Weights() != phase.InHostMemory {
		wake = 0
	}
	cl.pause(e)
	delete(w.engines, c.ReloadFrom)
	w.engines[c.EngineName] = e
	e.startCmd.EngineName, e.spec = c.EngineName, &cl.traffic.Models[parseNumericName(c.EngineName)]
	e.cache.host = prefixCache{}
	e.trial = pauseTrial{}
	cl.transition(e, phase.Stopped)
	cl.transition(e, phase.Reloading)
	e.gpuMiB = e.spec.Memory.BaseMiB() + e.startCmd.KVMiB
	e.transitionStart, e.transitionEnd = cl.now, cl.now.Add(wake+cl.reloadTime(e))
	cl.countSwitch(cl.now)
	cl.checkMemory(e)
	e.transitionSeq = cl.events.add(simEvent{at: e.transitionEnd, engine: e})
}

// WithoutDisk is Gpupool with engines that need a copy of their weights to sleep.
func WithoutDisk(t *Traffic, gpus int, c ClusterConfig, o Objectives) Score {
	t = new(*t)
	t.Models = slices.Clone(t.Models)
	for i := range t.Models {
		t.Models[i].Memory.CanRestOnDisk = false
	}
	return Gpupool(t, gpus, c, o)
}
