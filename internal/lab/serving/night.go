package serving

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

// OvernightResult is the result of Overnight.
type OvernightResult struct {
	Score
	GPUs             int // of the pool
	MaxHeld, MinHeld int // GPUs held by serving, from the first request on
	MeanHeld         float64
	TrainingHours    float64 // GPU hours in which training ran
	Preempted        int     // preemptions of training tasks
}

// Parameters of the overnight scenario.
const (
	nightGPUs        = 16
	nightLength      = 16 * time.Hour // from 18:00
	trainingDuration = 3 * time.Hour
	checkpointTime   = 20 * time.Second // from the stop signal to the exit
)

// OvernightTraffic generates traffic that starts at 18:00, falls until 03:00 and rises until 10:00.
// rate is the peak rate of each model, in requests per second.
func OvernightTraffic(seed uint64, models int, rate float64) *Traffic {
	rng := rand.New(rand.NewPCG(seed, 0x19247))
	log := &workload.RequestLog{Models: models}
	for at := 0.0; ; {
		at += rng.ExpFloat64() / rate / float64(models)
		if at >= nightLength.Seconds() {
			break
		}
		hour := at / 3600
		day := math.Cos(math.Pi * (hour - 2) / 14) // Its square is 1 at 20:00 and 10:00, and 0 at 03:00.
		// Arrivals are drawn at the peak rate, and only a fraction is kept. The fraction follows the daily curve
		// between 2 % and 100 %, except that it ramps up from 10 % at the start.
		if rng.Float64() < min(0.02+0.98*day*day, 0.1+hour/2) {
			prompt, output := workload.Tokens(rng)
			log.Requests = append(log.Requests, workload.LLMRequest{
				At:     seconds(at),
				Model:  rng.IntN(models),
				Prompt: prompt,
				Output: output,
			})
		}
	}
	return FromLog(log, seed)
}

// sharedPool is a workerProvider backed by the real scheduler core (package engine), in which model workers compete
// with a backlog of training tasks.
type sharedPool struct {
	serving       *cluster
	writer        *loop.Writer
	due           []poolEvent
	tasks         map[work.TaskID]*poolTask // workers and running training tasks
	wantedWorkers int
	released      []schedule.WorkerID
	demandChanged bool // wantedWorkers or released needs reconciling
	result        OvernightResult
	accountedAt   work.Time
	err           error
}

// poolTask is a task that holds a GPU, or a queued worker.
type poolTask struct {
	worker  bool
	owner   work.Owner
	running bool
}

// poolEvent is a future event for the pool's engine.
type poolEvent struct {
	at work.Time
	ev engine.Event
}

// Overnight simulates serving and training in one pool. Serving has a guaranteed quota of all GPUs, and releases
// the ones that it does not need. Training borrows them until it is preempted.
func Overnight(t *Traffic, c ClusterConfig, o Objectives) (*OvernightResult, error) {
	pool := &sharedPool{
		writer:      loop.NewWriter(engine.Config{Models: sim.Geometries("H100-80GB")}),
		tasks:       map[work.TaskID]*poolTask{},
		accountedAt: epoch, // the start of virtual time
		result:      OvernightResult{GPUs: nightGPUs, MinHeld: nightGPUs},
	}
	pool.serving = newCluster(t, c, o, schedule.New(schedule.Config{}))
	pool.serving.provider = pool
	hosts, _ := fake.ParseHosts("2x8xH100-80GB") // nightGPUs in total
	evs := []engine.Event{
		engine.SetPools{Pools: []work.Pool{{Name: "all", Mode: work.Static}}},
		engine.Inventory{Site: "fake", Hosts: hosts},
		engine.SetTenant{Tenant: work.Tenant{Name: "endpoint", GuaranteeGPUs: nightGPUs}},
		engine.SetTenant{Tenant: work.Tenant{Name: "research"}},
	}
	// Queue about twice as much training as the pool can finish, so that the backlog never runs out.
	for range 2 * nightGPUs * int(nightLength/trainingDuration) {
		evs = append(evs, engine.Submit{Spec: work.Spec{
			Tenant:             "research",
			Pool:               "all",
			Class:              work.Training,
			Command:            []string{"train"},
			Request:            work.Request{GPUs: 1},
			CheckpointInterval: time.Minute,
			Grace:              time.Minute,
		}})
	}
	pool.apply(epoch, evs...)
	pool.result.Score = pool.serving.run()
	pool.accountGPUTime(pool.serving.now)
	hours := time.Duration(pool.serving.now - epoch).Hours()
	pool.result.MeanHeld /= hours // Until here it was the sum of serving's GPU hours.
	return &pool.result, pool.err
}

// next returns the time of the pool's next action, or 0 if there is none.
func (p *sharedPool) next() work.Time {
	if p.demandChanged {
		return p.serving.now
	}
	at := work.Time(0)
	for _, x := range p.due {
		at = earliest(at, x.at)
	}
	if t, ok := p.writer.Engine.NextDeadline(); ok {
		at = earliest(at, t)
	}
	return at
}

func (p *sharedPool) advanceTo(now work.Time) {
	if p.demandChanged {
		p.demandChanged = false
		p.reconcileWorkers(now)
		return
	}
	evs := []engine.Event{}
	p.due = slices.DeleteFunc(p.due, func(x poolEvent) bool {
		if x.at <= now {
			evs = append(evs, x.ev)
		}
		return x.at <= now
	})
	if len(evs) == 0 {
		evs = append(evs, engine.Tick{})
	}
	p.apply(now, evs...)
}

func (p *sharedPool) setDemand(n schedule.SetDesiredWorkers) {
	p.wantedWorkers = n.Workers
	p.demandChanged = true
}

func (p *sharedPool) release(id schedule.WorkerID) {
	p.released = append(p.released, id)
	p.demandChanged = true
}

// reconcileWorkers stops released workers, and submits or cancels tasks to reach wantedWorkers.
func (p *sharedPool) reconcileWorkers(now work.Time) {
	for _, id := range p.released {
		if x := p.tasks[id]; x != nil && x.running {
			p.serving.removeWorker(id)
			p.removeTask(now, id)
			p.apply(now, engine.ProcessExited{Owner: x.owner})
		}
	}
	p.released = p.released[:0]
	workers, waiting := 0, []work.TaskID{}
	for id, x := range p.tasks { // map order is irrelevant: sorted below
		if x.worker {
			workers++
			if !x.running {
				waiting = append(waiting, id)
			}
		}
	}
	slices.Sort(waiting)
	for ; workers > p.wantedWorkers && len(waiting) > 0; workers-- {
		last := waiting[len(waiting)-1]
		waiting = waiting[:len(waiting)-1]
		delete(p.tasks, last)
		p.apply(now, engine.Cancel{Task: last, By: "endpoint"})
	}
	for ; workers < p.wantedWorkers; workers++ {
		p.apply(now, engine.Submit{Spec: work.Spec{
			Tenant:   "endpoint",
			Pool:     "all",
			Priority: work.High,
			Class:    work.Inference,
			Command:  []string{"worker"},
			Request:  work.Request{GPUs: 1},
		}})
	}
}

// apply sends events to the pool's engine and executes its commands.
func (p *sharedPool) apply(now work.Time, evs ...engine.Event) {
	b, err := p.writer.Apply(context.Background(), now, evs...)
	if err != nil {
		p.err = err
		return
	}
	for i, r := range b.Replies {
		if r.Err != nil {
			p.err = r.Err
		}
		if x, ok := evs[i].(engine.Submit); ok && x.Spec.Class == work.Inference { //nolint:gosec // each event has its reply
			p.tasks[r.Task] = &poolTask{worker: true}
		}
	}
	for _, c := range slices.Clone(b.Commands) {
		p.execute(now, c)
	}
}

func (p *sharedPool) scheduleEvent(now work.Time, d time.Duration, ev engine.Event) {
	p.due = append(p.due, poolEvent{now.Add(d), ev})
}

// execute simulates one command of the pool's engine.
func (p *sharedPool) execute(now work.Time, c work.Command) {
	id := c.Owner.Task
	task := p.tasks[id]
	switch c.Action {
	case work.CreateSlices, work.Free:
		if c.Action == work.Free && task != nil && task.owner == c.Owner { // A training task has completed.
			p.removeTask(now, id)
		}
		p.scheduleEvent(now, time.Second, engine.SuccessEvent(c, nil))
	case work.Start:
		p.accountGPUTime(now)
		if task == nil {
			// This is a training task, since workers are tracked from submission. It runs for the time that its
			// checkpoints have not yet covered.
			task = &poolTask{}
			p.tasks[id] = task
			p.scheduleEvent(now, trainingDuration-p.writer.Engine.Task(id).SavedRunTime, engine.ProcessExited{Owner: c.Owner})
		}
		task.owner = c.Owner
		task.running = true
		p.scheduleEvent(now, 0, engine.SuccessEvent(c, nil))
		if task.worker {
			p.serving.joinWorker(id, c.Host, 1)
		}
		p.result.MaxHeld = max(p.result.MaxHeld, p.held(workerTasks))
	case work.Stop:
		if task != nil && task.worker {
			p.serving.send(schedule.WorkerPreempted{Worker: id, Deadline: now.Add(c.Grace)})
			return
		}
		p.result.Preempted++
		p.removeTask(now, id)
		p.scheduleEvent(now, checkpointTime, engine.ProcessExited{Owner: c.Owner, Exit: work.Exit{Code: 143, Signal: "SIGTERM"}})
	case work.Resize, work.Watch, work.Suspend, work.Resume:
	}
}

func (p *sharedPool) removeTask(now work.Time, id work.TaskID) {
	p.accountGPUTime(now)
	delete(p.tasks, id)
	p.result.MinHeld = min(p.result.MinHeld, p.held(workerTasks))
}

// The arguments of held.
const (
	workerTasks   = true
	trainingTasks = false
)

// held counts the GPUs of running workers, or of training if workers is false.
func (p *sharedPool) held(workers bool) int {
	n := 0
	for _, x := range p.tasks { // map order is irrelevant: only counts
		if x.running && x.worker == workers {
			n++
		}
	}
	return n
}

// accountGPUTime adds the GPU hours of serving and training up to now.
func (p *sharedPool) accountGPUTime(now work.Time) {
	hours := time.Duration(now - p.accountedAt).Hours()
	p.result.TrainingHours += hours * float64(p.held(trainingTasks))
	p.result.MeanHeld += hours * float64(p.held(workerTasks)) // Overnight divides the sum by the run's length.
	p.accountedAt = now
}
