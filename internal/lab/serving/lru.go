package serving

import (
	"cmp"
	"math"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// lru is the baseline that a careful operator could build from stock engines, given each model's mean load. Each
// engine has fixed GPUs and a fixed size. Sleeping engines wake in order of their oldest request, and evict the
// least recently used idle ones. It runs on the same simulated workers as gpupool, one per host.
type lru struct {
	usableMiB int64
	hostGPUs  int
	engines   []*lruEngine
	replicas  map[string][]*lruEngine // by model
	gpus      []lruGPU
	requests  map[schedule.RequestID]*lruEngine
	sessions  map[uint64]*lruEngine
	out       []schedule.Command
}

type lruGPU struct {
	engines             []*lruEngine
	load                float64
	awakeMiB, asleepMiB int64 // with all engines in that state
	largestMiB          int64 // the most extra memory that one engine needs to wake
}

type lruEngine struct {
	schedule.Run // State is the desired state
	memory       cost.Model
	gpus         []lruGPU
	load         float64 // mean requests in flight
	state        schedule.State
	evictedState schedule.State // cold if host memory does not suffice for its sleep
	queue        []schedule.RequestID
	requests     int // queued and running
	lastUsed     work.Time
}

// LRU serves traffic by least-recently-used swapping, with engines sized as gpupool sizes quiet ones.
func LRU(t *Traffic, gpus int, c Costs, o Objectives) Score {
	return runFixedPlacement(t, gpus, c, o, true)
}

// Static serves traffic with every engine always awake, packed as tightly as their smallest KV caches allow. With a GPU
// for each model, this is plain vLLM.
func Static(t *Traffic, gpus int, c Costs, o Objectives) Score {
	return runFixedPlacement(t, gpus, c, o, false)
}

// runFixedPlacement runs as many replicas as fit, balanced by load if that fits, and otherwise packed or swapped.
func runFixedPlacement(t *Traffic, gpus int, c Costs, o Objectives, swaps bool) Score {
	most := slices.MaxFunc(t.Models, func(a, b Model) int { return a.Copies - b.Copies })
	for copies := max(most.Copies, 1); copies > 0; copies-- {
		l := newLRU(t, c, copies, swaps)
		if l.place(gpus, 1, false) || swaps && l.place(gpus, 1, true) || l.place(gpus, 0, swaps) {
			return l.start(newCluster(t, c, o, l), swaps).run()
		}
	}
	return Score{Stopped: true}
}

// newLRU sizes the engines, and sorts them with the largest first.
func newLRU(t *Traffic, c Costs, copies int, swaps bool) *lru {
	const (
		agentLoad = 0.3 // The rest of an agent's time goes to its tools and its user.
		hotLoad   = 8   // A model with this many requests in flight gets dedicated GPUs.
	)
	l := &lru{
		hostGPUs:  c.hostGPUs(),
		usableMiB: cost.Usable(c.deviceMiB()),
		replicas:  map[string][]*lruEngine{},
		requests:  map[schedule.RequestID]*lruEngine{},
		sessions:  map[uint64]*lruEngine{},
	}
	loads := make([]float64, len(t.Models))
	length := max(t.Closes, t.Requests[len(t.Requests)-1].At) - t.From
	for _, r := range t.Requests {
		m, load := &t.Models[r.Model], agentLoad
		if r.Next == nil {
			load = (m.Prefill.duration(r.Prompt, 1).Seconds() + float64(r.Output)*m.Decode.base) / length.Seconds()
		}
		loads[t.base(r.Model)] += load
	}
	for i, m := range t.Models {
		n, name := min(max(m.Copies, 1), copies), engineName(i)
		for k := 0; k < n && t.base(i) == i; k++ {
			e := &lruEngine{
				memory:       m.Memory,
				load:         loads[i]/float64(n) + 1e-3,
				state:        schedule.Cold,
				evictedState: schedule.Cold,
				Run:          schedule.Run{Model: schedule.EngineName(name, k), State: schedule.Cold, Devices: m.devices(), KVMiB: m.Memory.RequiredKVMiB()},
			}
			if swaps && e.load >= hotLoad {
				e.KVMiB = l.usableMiB - m.Memory.BaseMiB()
			} else if swaps {
				e.KVMiB = m.Memory.Size(c.deviceMiB(), l.usableMiB).KVMiB
			}
			e.GPUMiB = m.Memory.BaseMiB() + e.KVMiB
			l.engines = append(l.engines, e)
			l.replicas[name] = append(l.replicas[name], e)
		}
	}
	slices.SortStableFunc(l.engines, func(a, b *lruEngine) int {
		return cmp.Or(b.Devices-a.Devices, cmp.Compare(b.GPUMiB, a.GPUMiB), cmp.Compare(b.load, a.load))
	})
	return l
}

// place assigns the engines to GPUs, and reports whether they fit. A balance of 0 is first fit.
func (l *lru) place(gpus int, balance float64, swaps bool) bool {
	l.gpus = make([]lruGPU, gpus)
	for _, e := range l.engines {
		least, asleep := math.Inf(1), e.memory.AsleepMiB()
		for i := 0; i+e.Devices <= gpus; i++ {
			device := i % l.hostGPUs
			if device%e.Devices != 0 || device+e.Devices > l.hostGPUs {
				continue
			}
			score := 0.0
			for _, g := range l.gpus[i:][:e.Devices] {
				score = max(score, balance*(g.load+0.3*float64(g.awakeMiB)/float64(l.usableMiB)))
				if g.awakeMiB+e.GPUMiB > l.usableMiB && (!swaps || g.asleepMiB+max(g.largestMiB+asleep, e.GPUMiB) > l.usableMiB) {
					score = math.Inf(1)
				}
			}
			if score < least {
				least = score
				e.gpus = l.gpus[i:][:e.Devices]
				e.Worker = schedule.WorkerID(i/l.hostGPUs + 1)
				e.Device = device
			}
		}
		if math.IsInf(least, 1) {
			return false
		}
		for i, g := range e.gpus {
			e.gpus[i] = lruGPU{append(g.engines, e), g.load + e.load, g.awakeMiB + e.GPUMiB, g.asleepMiB + asleep, max(g.largestMiB, e.GPUMiB-asleep)}
		}
	}
	return true
}

// start shares out each GPU's spare memory by load, and starts the engines before the first request.
func (l *lru) start(p *cluster, swaps bool) *cluster {
	hostMiB := map[schedule.WorkerID]int64{}
	for _, e := range l.engines {
		hostMiB[e.Worker] += e.memory.ProcessMiB()
		p.addWorker(e.Worker, strconv.Itoa(int(e.Worker)), l.hostGPUs)
	}
	for _, e := range l.engines {
		spare := l.usableMiB
		for _, g := range e.gpus {
			spare = min(spare, int64(float64(max(l.usableMiB-g.awakeMiB, 0))*e.load/g.load))
		}
		e.GPUMiB += spare
		e.KVMiB += spare
		if !swaps {
			e.State = schedule.Awake
			p.startTransition(e.Run)
		} else if hostMiB[e.Worker]+e.memory.WeightsMiB <= p.costs.HostMiB {
			hostMiB[e.Worker] += e.memory.WeightsMiB
			e.evictedState = p.addSleeper(e.Run).State
			e.State = e.evictedState
			e.state = e.evictedState
		}
	}
	return p
}

// Next implements scheduler.
func (*lru) Next() work.Time { return 0 }

// Step implements scheduler. A conversation stays with the replica that was least busy when it began.
func (l *lru) Step(now work.Time, ev schedule.Event) []schedule.Command {
	l.out = l.out[:0]
	var e *lruEngine
	switch ev := ev.(type) {
	case schedule.Ask:
		all := l.replicas[ev.Model]
		e = cmp.Or(l.sessions[ev.Affinity], slices.MinFunc(all, func(a, b *lruEngine) int { return cmp.Or(a.requests-b.requests, cmp.Compare(a.lastUsed, b.lastUsed)) }))
		l.requests[ev.Request] = e
		l.sessions[ev.Affinity] = e
		e.requests++
		e.queue = append(e.queue, ev.Request)
	case schedule.Over:
		e = l.requests[ev.Request]
		e.requests--
		e.queue = without(e.queue, ev.Request)
		e.lastUsed = now
		delete(l.requests, ev.Request)
	case schedule.Engine:
		e = l.engines[slices.IndexFunc(l.engines, func(e *lruEngine) bool { return e.Model == ev.Model })]
		e.state = ev.State
	default:
		return nil
	}
	if e.state == schedule.Awake && e.State == schedule.Awake {
		for _, id := range e.queue {
			l.out = append(l.out, schedule.Send{Request: id, Worker: e.Worker, Engine: e.Model})
		}
		e.queue = nil
	}
	for slices.ContainsFunc(l.engines, l.serve) {
	}
	return l.out
}

func (e *lruEngine) waits() bool { return len(e.queue) > 0 && e.state == e.State }

// serve wakes an engine that has the oldest waiting request on its GPUs, or evicts another for it. It reports
// whether it did either.
func (l *lru) serve(first *lruEngine) bool {
	if !first.waits() {
		return false
	}
	next, state := first, schedule.Awake
	sleeping, waking := false, false // As for gpupool, the two must not overlap.
	for _, g := range first.gpus {
		var victim *lruEngine
		free := l.usableMiB - first.GPUMiB + first.heldMiB()
		for _, e := range g.engines {
			free -= e.heldMiB()
			switch {
			case e.state != e.State:
				sleeping, waking = sleeping || e.state == schedule.Awake, waking || e.state == schedule.Asleep
			case e.waits() && e.queue[0] < first.queue[0]:
				return false
			case e.state == schedule.Awake && e.requests == 0 && (victim == nil || e.lastUsed < victim.lastUsed):
				victim = e
			}
		}
		if free < 0 && victim == nil {
			return false
		}
		if free < 0 {
			next, state = victim, victim.evictedState
		}
	}
	if next == first && sleeping || next != first && waking {
		return false
	}
	next.State = state
	l.out = append(l.out, next.Run)
	return true
}

// heldMiB returns the engine's GPU memory in its desired state.
func (e *lruEngine) heldMiB() int64 {
	switch e.State {
	case schedule.Awake:
		return e.GPUMiB
	case schedule.Asleep:
		return e.memory.AsleepMiB()
	}
	return 0
}
