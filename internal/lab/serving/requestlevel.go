package serving

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// requestLevel is the baseline that switches a GPU's model only when the GPU has no requests. An idle GPU loads
// the model of the oldest queued request. Requests for a loaded model join its batch.
type requestLevel struct {
	simulation
	gpus  []*requestLevelGPU
	queue []*request
}

type requestLevelGPU struct {
	batcher
	loaded    int  // model index; -1 = none
	ready     bool // the model has finished loading
	idleSince work.Time
}

// BetweenRequests serves traffic with request-level switching, as ServerlessLLM does.
func BetweenRequests(t *Traffic, gpus int, c ClusterConfig, o Objectives) Score {
	return runRequestLevel(t, gpus, c, o, false)
}

// Dedicated serves traffic with one GPU per model.
func Dedicated(t *Traffic, o Objectives) Score {
	return runRequestLevel(t, len(t.Models), ClusterConfig{}, o, true)
}

func runRequestLevel(t *Traffic, gpus int, c ClusterConfig, o Objectives, dedicated bool) Score {
	p := &requestLevel{simulation: newSimulation(t, c, o)}
	var batchers []*batcher
	for i := range gpus {
		g := &requestLevelGPU{batcher: batcher{sim: &p.simulation}, loaded: -1}
		if dedicated {
			g.loaded = i
			g.ready = true
			g.wake(epoch, &t.Models[i], nil)
		}
		p.gpus = append(p.gpus, g)
		batchers = append(batchers, &g.batcher)
	}
	return p.runPolicy(batchers, p.onArrival, p.handleEvent)
}

// earliest returns the earlier of two times, where 0 means never.
func earliest(a, b work.Time) work.Time {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// gpuFor returns the first GPU with a request's model and a free batch slot, or -1.
func (l *requestLevel) gpuFor(req *request) int {
	return slices.IndexFunc(l.gpus, func(g *requestLevelGPU) bool {
		return g.loaded == req.Model && len(g.running) < l.traffic.Models[req.Model].MaxBatch
	})
}

func (l *requestLevel) onArrival(req *request) {
	i := l.gpuFor(req)
	if i >= 0 && l.gpus[i].ready {
		l.gpus[i].add(l.now, req)
		l.scheduleNext(i)
		return
	}
	l.queue = append(l.queue, req)
	if i < 0 { // No GPU is loading the model, so switch an idle one.
		free := -1 // the GPU that has been idle longest
		for i, g := range l.gpus {
			idle := g.loaded < 0 || (g.ready && len(g.running) == 0)
			if idle && (free < 0 || g.idleSince < l.gpus[free].idleSince) {
				free = i
			}
		}
		if free >= 0 {
			l.switchModel(free)
		}
	}
}

// switchModel makes a GPU load the model of the oldest queued request that no GPU can take.
func (l *requestLevel) switchModel(gpu int) {
	i := slices.IndexFunc(l.queue, func(req *request) bool { return l.gpuFor(req) < 0 })
	if i < 0 {
		return
	}
	g, m := l.gpus[gpu], l.queue[i].Model
	g.loaded = m
	g.ready = false
	g.generation++
	l.countSwitch(l.now)
	switchTime := l.costs.switchTime(&l.traffic.Models[m])
	l.events.add(simEvent{at: l.now.Add(switchTime), gpu: gpu, generation: g.generation})
}

func (l *requestLevel) handleEvent(x simEvent) {
	g := l.gpus[x.gpu]
	if x.generation != g.generation { // The GPU has changed since the event was scheduled.
		return
	}
	if !g.ready { // The model has loaded.
		g.ready = true
		g.wake(l.now, &l.traffic.Models[g.loaded], nil)
	} else {
		g.runUntil(l.now)
	}
	// Move the model's queued requests into the free batch slots.
	l.queue = slices.DeleteFunc(l.queue, func(req *request) bool {
		if req.Model != g.loaded || len(g.running) == l.traffic.Models[req.Model].MaxBatch {
			return false
		}
		g.add(l.now, req)
		return true
	})
	if len(g.running) == 0 {
		g.idleSince = l.now
		l.switchModel(x.gpu)
		return
	}
	l.scheduleNext(x.gpu)
}

func (l *requestLevel) scheduleNext(gpu int) {
	g := l.gpus[gpu]
	g.generation++
	l.events.add(simEvent{at: max(g.next(), l.now), gpu: gpu, generation: g.generation})
}
