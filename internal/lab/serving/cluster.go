package serving

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// Costs describe the simulated hardware and engines. All else comes from package cost.
type Costs struct {
	Switch  time.Duration // one sleep plus one wake, for a model of switchMiB; 0 leaves them to package cost
	HostMiB int64         // host memory for each eight GPUs

	NoPause  bool // engines sleep only between requests
	WholeGPU bool // every model is declared with --gpus 1

	// Warm gives gpupool all its GPUs and time to start engines before the first request. Otherwise it
	// begins with no worker and no engine, as a new server does.
	Warm bool
}

const (
	gpusPerHost = 8
	deviceMiB   = 81559 // an H100 80GB, as NVML reports it
	switchMiB   = 17285 // the mean weights of the models for which Aegaeon's switch time is given
)

// times is what a model's changes take.
func (c Costs) times(m *Model) cost.Times {
	if m.times != nil {
		return *m.times
	}
	t := m.Memory.ExpectedTimes()
	if c.Switch == 0 {
		return t
	}
	t.Sleep = time.Duration(float64(c.Switch) * float64(m.Memory.WeightsMiB) / switchMiB / 2)
	t.Wake, t.FirstSleep = t.Sleep, max(t.FirstSleep, t.Sleep)
	return t
}

// switchTo is the time that a policy with one reusable engine on each GPU needs to change to a model.
func (c Costs) switchTo(m *Model) time.Duration {
	return 2 * c.times(m).Wake
}

// scheduler is gpupool's scheduler, or a baseline that runs on the same simulated workers.
type scheduler interface {
	Step(now work.Time, ev schedule.Event) []schedule.Command
	Next() work.Time
}

// cluster runs a scheduler against simulated workers.
type cluster struct {
	lab
	sched  scheduler
	gpus   []*simGPU
	byID   map[schedule.WorkerID]*simGPU
	lender lender // nil if the workers are fixed
	inbox  []schedule.Event

	tally Score

	reusable, reread int // tokens of conversations that their engine had seen, and those that it had forgotten
}

// lender grants workers and takes them back.
type lender interface {
	next() work.Time // when it next has something to do; 0 means never
	happens(now work.Time)
	need(workers int)
	takeBack(schedule.WorkerID)
}

// Gpupool serves traffic with gpupool's scheduler and at most so many GPUs.
func Gpupool(t *Traffic, gpus int, c Costs, o Objectives) Score {
	if c.Warm {
		return fixed(t, gpus, c, o, schedule.New(schedule.Config{Keep: 1 << 60})).run()
	}
	p := newCluster(t, c, o, schedule.New(schedule.Config{}))
	p.lender = &quota{cluster: p, limit: gpus}
	return p.run()
}

// fixed returns a cluster whose workers are there from the start.
func fixed(t *Traffic, gpus int, c Costs, o Objectives, s scheduler) *cluster {
	p := newCluster(t, c, o, s)
	for i := range gpus {
		p.join(schedule.WorkerID(i+1), strconv.Itoa(i/gpusPerHost))
	}
	return p
}

func newCluster(t *Traffic, c Costs, o Objectives, s scheduler) *cluster {
	p := &cluster{lab: newLab(t, c, o), sched: s, byID: map[schedule.WorkerID]*simGPU{}}
	var all []schedule.Model
	for i := range t.Models {
		if t.base(i) != i {
			continue
		}
		// The scheduler gets the endpoint's default estimates, not the times that it will be charged.
		m := &t.Models[i]
		all = append(all, schedule.Model{Name: engineName(i), Memory: p.memory(i), Times: Costs{}.times(m),
			TTFT: cmp.Or(m.ttft, o.First), ITL: cmp.Or(m.itl, o.Next)})
	}
	p.send(schedule.Models{All: all})
	return p
}

// memory is a model as "gpupool models add" would describe it.
func (p *cluster) memory(model int) cost.Model {
	m := p.traffic.Models[model].Memory
	m.Sizable, m.Sleeps = true, true
	if p.costs.WholeGPU {
		m.Share = 1
	}
	return m
}

func engineName(model int) string { return fmt.Sprintf("%05d", model) }

func engineIndex(name string) int {
	i, _ := strconv.Atoi(name) // It comes from engineName.
	return i
}

// join adds a worker without engines.
func (p *cluster) join(id schedule.WorkerID, host string) {
	p.addGPU(id, host)
	p.send(schedule.Worker{ID: id, Host: host, HostMiB: p.costs.HostMiB, DeviceMiB: deviceMiB, GPUMiB: cost.Usable(deviceMiB), Suspends: true})
}

func (p *cluster) addGPU(id schedule.WorkerID, host string) *simGPU {
	g := &simGPU{id: id, index: len(p.gpus), host: host, engines: map[int]*simEngine{}}
	p.gpus, p.byID[id] = append(p.gpus, g), g
	return g
}

// addSleeper gives a GPU an engine that has started and slept, and returns the worker's report on it.
func (p *cluster) addSleeper(g *simGPU, model int, kvMiB int64) schedule.Engine {
	memory := p.memory(model)
	e := &simEngine{machine: machine{lab: &p.lab}, index: model, state: schedule.Asleep, want: schedule.Asleep, slept: true,
		kvMiB: kvMiB, gpuMiB: p.residueMiB(model), hostMiB: memory.ProcessMiB() + memory.WeightsMiB}
	g.engines[model] = e
	return p.status(g, e)
}

func (p *cluster) residueMiB(model int) int64 {
	return cmp.Or(p.traffic.Models[model].residueMiB, cost.ResidueMiB)
}

// leave ends a worker. Streams that had begun there fail, and other requests are queued again.
func (p *cluster) leave(id schedule.WorkerID) {
	g := p.byID[id]
	var lost []*answer
	for _, e := range g.sorted() {
		p.pause(g, e)
		lost = append(lost, e.backlog...)
	}
	g.engines = nil
	delete(p.byID, id)
	p.send(schedule.Gone{Worker: id})
	p.requeue(lost)
	p.flush()
}

func (p *cluster) requeue(lost []*answer) {
	for _, a := range lost {
		if a.done == 0 {
			p.inbox = append(p.inbox, p.ask(a))
			continue
		}
		p.finish(a, false)
		p.inbox = append(p.inbox, schedule.Over{Request: schedule.RequestID(a.id)})
	}
}

func (p *cluster) ask(a *answer) schedule.Ask {
	return schedule.Ask{Request: schedule.RequestID(a.id), Model: engineName(p.traffic.base(a.Model)), Prompt: a.Prompt}
}

// run plays the traffic to its end.
func (p *cluster) run() Score {
	for {
		arrives := p.arrival()
		at := sooner(sooner(p.due.next(), p.sched.Next()), arrives)
		if p.lender != nil {
			if t := p.lender.next(); t != 0 && t <= at {
				p.now = max(p.now, t)
				p.lender.happens(p.now)
				continue
			}
		}
		if !p.goesOn(at) {
			return p.end()
		}
		p.now = max(p.now, at)
		switch at {
		case arrives:
			p.send(p.ask(p.arrives(p.now)))
		case p.due.next():
			p.happen(p.due.pop())
			p.flush()
		default:
			p.send(schedule.Tick{})
		}
	}
}

func (p *cluster) end() Score {
	var machines []*machine
	for _, g := range p.gpus {
		for _, e := range g.sorted() {
			machines = append(machines, &e.machine)
		}
	}
	s := p.result(machines)
	s.Starts, s.Pauses, s.Overcommits = p.tally.Starts, p.tally.Pauses, p.tally.Overcommits
	s.Reread = float64(p.reread) / float64(max(p.reusable, 1))
	return s
}

func (p *cluster) send(ev schedule.Event) {
	p.inbox = append(p.inbox, ev)
	p.flush()
}

// flush gives the scheduler the events that wait, and those that follow from its commands.
func (p *cluster) flush() {
	for i := 0; i < len(p.inbox); i++ {
		for _, c := range p.sched.Step(p.now, p.inbox[i]) {
			switch c := c.(type) {
			case schedule.Run:
				p.change(p.byID[c.Worker], c)
			case schedule.Send:
				g, a := p.byID[c.Worker], p.answers[c.Request]
				e := g.engines[p.traffic.base(a.Model)]
				e.backlog, a.gpu = append(e.backlog, a), g
				p.advance(g, e)
			case schedule.Hold:
				p.hold(p.answers[c.Request], c.Hold)
			case schedule.Refuse:
				p.finish(p.answers[c.Request], false)
			case schedule.Need:
				if p.lender != nil {
					p.lender.need(c.Workers)
				}
			case schedule.Release:
				if p.lender != nil {
					p.lender.takeBack(c.Worker)
				}
			}
		}
	}
	p.inbox = p.inbox[:0]
}

// quota is a pool that grants workers up to a limit, as "gpupool tenants set models --limit" makes it.
type quota struct {
	*cluster
	limit, needs int
	at           work.Time // of the next grant or release
	released     []schedule.WorkerID
	slots        []schedule.WorkerID // the worker on each GPU; 0 if it is free
}

const grantTime = time.Second

func (q *quota) next() work.Time { return q.at }

func (q *quota) need(workers int) { q.needs, q.at = workers, sooner(q.at, q.now.Add(grantTime)) }

func (q *quota) takeBack(id schedule.WorkerID) { q.released, q.at = append(q.released, id), q.now }

func (q *quota) happens(now work.Time) {
	q.at, q.slots = 0, append(q.slots, make([]schedule.WorkerID, q.limit-len(q.slots))...)
	for len(q.released) > 0 {
		id := q.released[0]
		q.released, q.slots[slices.Index(q.slots, id)] = q.released[1:], 0
		q.leave(id)
	}
	if free := slices.Index(q.slots, 0); free >= 0 && len(q.byID) < q.needs {
		q.slots[free], q.at = schedule.WorkerID(len(q.gpus)+1), now.Add(grantTime)
		q.join(q.slots[free], strconv.Itoa(free/gpusPerHost))
	}
}
