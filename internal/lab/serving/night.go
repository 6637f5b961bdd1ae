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

// Night is the result of Overnight.
type Night struct {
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

// Evening generates traffic that starts at 18:00, falls until 03:00 and rises until 10:00.
func Evening(seed uint64, models int, rate float64) *Traffic {
	rng := rand.New(rand.NewPCG(seed, 0x19247))
	x := &workload.RequestLog{Models: models}
	for at := 0.0; ; {
		at += rng.ExpFloat64() / rate / float64(models)
		if at >= nightLength.Seconds() {
			break
		}
		hour := at / 3600
		day := math.Cos(math.Pi * (hour - 2) / 14) // Its square is 1 at 20:00 and 10:00, and 0 at 03:00.
		if rng.Float64() < min(0.02+0.98*day*day, 0.1+hour/2) {
			prompt, answer := workload.Tokens(rng)
			x.Requests = append(x.Requests, workload.LLMRequest{At: seconds(at), Model: rng.IntN(models), Prompt: prompt, Answer: answer})
		}
	}
	return FromLog(x, seed)
}

// sharedPool is a workerProvider backed by the real engine, in which workers compete with a backlog of training.
type sharedPool struct {
	serving       *cluster
	writer        *loop.Writer
	due           []poolEvent
	tasks         map[work.TaskID]*poolTask // workers and running training tasks
	wantedWorkers int
	released      []schedule.WorkerID
	demandChanged bool // wantedWorkers or released needs reconciling
	night         Night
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
func Overnight(t *Traffic, c Costs, o Objectives) (*Night, error) {
	l := &sharedPool{writer: loop.NewWriter(engine.Config{Models: sim.Geometries("H100-80GB")}), tasks: map[work.TaskID]*poolTask{}, accountedAt: epoch, night: Night{GPUs: nightGPUs, MinHeld: nightGPUs}}
	l.serving = newCluster(t, c, o, schedule.New(schedule.Config{}))
	l.serving.provider = l
	hosts, _ := fake.ParseHosts("2x8xH100-80GB") // These are nightGPUs.
	evs := []engine.Event{
		engine.SetPools{Pools: []work.Pool{{Name: "all", Mode: work.Static}}},
		engine.Inventory{Driver: "fake", Hosts: hosts},
		engine.SetTenant{Tenant: work.Tenant{Name: "endpoint", GuaranteeGPUs: nightGPUs}},
		engine.SetTenant{Tenant: work.Tenant{Name: "research"}},
	}
	for range 2 * nightGPUs * int(nightLength/trainingDuration) {
		evs = append(evs, engine.Submit{Spec: work.Spec{Tenant: "research", Pool: "all", Class: work.Training, Command: []string{"train"},
			Request: work.Request{GPUs: 1}, Checkpoint: time.Minute, Grace: time.Minute}})
	}
	l.apply(epoch, evs...)
	l.night.Score = l.serving.run()
	l.accountGPUTime(l.serving.now)
	hours := time.Duration(l.serving.now - epoch).Hours()
	l.night.MeanHeld /= hours
	return &l.night, l.err
}

func (l *sharedPool) next() work.Time {
	if l.demandChanged {
		return l.serving.now
	}
	at := work.Time(0)
	for _, x := range l.due {
		at = earliest(at, x.at)
	}
	if t, ok := l.writer.Engine.NextDeadline(); ok {
		at = earliest(at, t)
	}
	return at
}

func (l *sharedPool) advanceTo(now work.Time) {
	if l.demandChanged {
		l.demandChanged = false
		l.reconcileWorkers(now)
		return
	}
	evs := []engine.Event{}
	l.due = slices.DeleteFunc(l.due, func(x poolEvent) bool {
		if x.at <= now {
			evs = append(evs, x.ev)
		}
		return x.at <= now
	})
	if len(evs) == 0 {
		evs = append(evs, engine.Tick{})
	}
	l.apply(now, evs...)
}

func (l *sharedPool) setDemand(n schedule.Need) { l.wantedWorkers, l.demandChanged = n.Workers, true }
func (l *sharedPool) release(id schedule.WorkerID) {
	l.released = append(l.released, id)
	l.demandChanged = true
}

// reconcileWorkers stops released workers, and submits or cancels tasks to reach wantedWorkers.
func (l *sharedPool) reconcileWorkers(now work.Time) {
	for _, id := range l.released {
		if x := l.tasks[id]; x != nil && x.running {
			l.serving.leave(id)
			l.removeTask(now, id)
			l.apply(now, engine.ProcessExited{Owner: x.owner})
		}
	}
	l.released = l.released[:0]
	have, waiting := 0, []work.TaskID{}
	for id, x := range l.tasks { // order: sorted below
		if x.worker {
			have++
			if !x.running {
				waiting = append(waiting, id)
			}
		}
	}
	slices.Sort(waiting)
	for ; have > l.wantedWorkers && len(waiting) > 0; have-- {
		last := waiting[len(waiting)-1]
		waiting = waiting[:len(waiting)-1]
		delete(l.tasks, last)
		l.apply(now, engine.Cancel{Task: last, By: "endpoint"})
	}
	for ; have < l.wantedWorkers; have++ {
		l.apply(now, engine.Submit{Spec: work.Spec{Tenant: "endpoint", Pool: "all", Priority: work.High, Class: work.Inference, Command: []string{"worker"},
			Request: work.Request{GPUs: 1}}})
	}
}

// apply sends events to the pool's engine and executes its commands.
func (l *sharedPool) apply(now work.Time, evs ...engine.Event) {
	b, err := l.writer.Apply(context.Background(), now, evs...)
	if err != nil {
		l.err = err
		return
	}
	for i, r := range b.Replies {
		if r.Err != nil {
			l.err = r.Err
		}
		if x, ok := evs[i].(engine.Submit); ok && x.Spec.Class == work.Inference { //nolint:gosec // each event has its reply
			l.tasks[r.Task] = &poolTask{worker: true}
		}
	}
	for _, c := range slices.Clone(b.Commands) {
		l.execute(now, c)
	}
}

func (l *sharedPool) after(now work.Time, d time.Duration, ev engine.Event) {
	l.due = append(l.due, poolEvent{now.Add(d), ev})
}

// execute simulates one command of the pool's engine.
func (l *sharedPool) execute(now work.Time, c work.Want) {
	id := c.Owner.Task
	x := l.tasks[id]
	switch c.Do {
	case work.Carve, work.Free:
		if c.Do == work.Free && x != nil && x.owner == c.Owner { // A training task has completed.
			l.removeTask(now, id)
		}
		l.after(now, time.Second, engine.Done(c, nil))
	case work.Start:
		l.accountGPUTime(now)
		if x == nil {
			x = &poolTask{}
			l.tasks[id] = x
			l.after(now, trainingDuration-l.writer.Engine.Task(id).Saved, engine.ProcessExited{Owner: c.Owner})
		}
		x.owner = c.Owner
		x.running = true
		l.after(now, 0, engine.Done(c, nil))
		if x.worker {
			l.serving.join(id, c.Host, 1)
		}
		l.night.MaxHeld = max(l.night.MaxHeld, l.held(true))
	case work.Stop:
		if x != nil && x.worker {
			l.serving.send(schedule.Leave{Worker: id, By: now.Add(c.Grace)})
			return
		}
		l.night.Preempted++
		l.removeTask(now, id)
		l.after(now, checkpointTime, engine.ProcessExited{Owner: c.Owner, Exit: work.Exit{Code: 143, Signal: "SIGTERM"}})
	case work.Resize, work.Watch, work.Suspend, work.Resume:
	}
}

func (l *sharedPool) removeTask(now work.Time, id work.TaskID) {
	l.accountGPUTime(now)
	delete(l.tasks, id)
	l.night.MinHeld = min(l.night.MinHeld, l.held(true))
}

// held counts the GPUs of running workers, or of training if workers is false.
func (l *sharedPool) held(workers bool) int {
	n := 0
	for _, x := range l.tasks { // order: a sum
		if x.running && x.worker == workers {
			n++
		}
	}
	return n
}

// accountGPUTime adds the GPU hours of serving and training up to now.
func (l *sharedPool) accountGPUTime(now work.Time) {
	hours := time.Duration(now - l.accountedAt).Hours()
	l.night.TrainingHours += hours * float64(l.held(false))
	l.night.MeanHeld += hours * float64(l.held(true))
	l.accountedAt = now
}
