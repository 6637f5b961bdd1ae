package serving

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

// Night is what became of a night in which an endpoint and training share a pool.
type Night struct {
	Score
	GPUs          int     // of the pool
	Most, Least   int     // that the endpoint held at once, from the first request on
	Mean          float64 // that it held
	TrainingHours float64 // GPU hours in which training ran
	Preempted     int     // training that was sent back to its place in line
}

// Of the night.
const (
	nightGPUs   = 16
	nightLength = 16 * time.Hour // from six in the evening
	trainFor    = 3 * time.Hour
	trainSaves  = 20 * time.Second // after it was told to end
)

// Evening is traffic that falls until three in the night and rises until ten.
func Evening(seed uint64, models int, rate float64) *Traffic {
	rng := rand.New(rand.NewPCG(seed, 0x19247))
	x := &workload.Asked{Models: models}
	for at := 0.0; ; {
		if at += rng.ExpFloat64() / rate / float64(models); at >= nightLength.Seconds() {
			break
		}
		hour := at / 3600
		day := math.Cos(math.Pi * (hour - 2) / 14) // 1 at eight in the evening and at ten, 0 at three
		if rng.Float64() < min(0.02+0.98*day*day, 0.1+hour/2) {
			prompt, answer := workload.Tokens(rng)
			x.Requests = append(x.Requests, workload.Ask{At: seconds(at), Model: rng.IntN(models), Prompt: prompt, Answer: answer})
		}
	}
	return Asked(x, seed)
}

// landlord is the pool's own engine, with training that always waits for GPUs.
type landlord struct {
	pool    *cluster
	writer  *loop.Writer
	due     []later
	tenants map[work.TaskID]*tenancy // workers, and training that runs
	needs   int                      // workers
	back    []schedule.WorkerID      // that were given back
	wishes  bool                     // there is news of the last two
	night   Night
	seen    work.Time
	err     error
}

// tenancy is a task that holds a GPU, or a worker that waits for one.
type tenancy struct {
	worker bool
	owner  work.Owner
	runs   bool
}

// later is what will happen in the pool.
type later struct {
	at work.Time
	ev engine.Event
}

// Overnight lets an endpoint and training share a pool: the endpoint has a right to its GPUs and leaves
// them when it does not need them; training uses what is left, and is sent away when they are needed.
func Overnight(t *Traffic, c Costs, o Objectives) (*Night, error) {
	models := gpu.Builtin()
	h100 := gpu.NewGeometry(models[slices.IndexFunc(models, func(m gpu.Model) bool { return m.Key == "H100-80GB" })])
	l := &landlord{writer: loop.NewWriter(engine.Config{Models: []*gpu.Geometry{h100}}), tenants: map[work.TaskID]*tenancy{}, seen: begin, night: Night{GPUs: nightGPUs, Least: nightGPUs}}
	l.pool = newCluster(t, c, o, schedule.New(schedule.Config{}))
	l.pool.lender = l
	hosts, _ := fake.ParseHosts("2x8xH100-80GB") // These are nightGPUs.
	evs := []engine.Event{
		engine.SetPools{Pools: []work.Pool{{Name: "all", Mode: work.Static}}},
		engine.Inventory{Driver: "fake", Hosts: hosts},
		engine.SetTenant{Tenant: work.Tenant{Name: "endpoint", GuaranteeGPUs: nightGPUs}},
		engine.SetTenant{Tenant: work.Tenant{Name: "research"}},
	}
	for range 2 * nightGPUs * int(nightLength/trainFor) {
		evs = append(evs, engine.Submit{Spec: work.Spec{Tenant: "research", Pool: "all", Class: work.Training, Command: []string{"train"},
			Request: work.Request{GPUs: 1}, Checkpoint: time.Minute, Grace: time.Minute}})
	}
	l.tell(begin, evs...)
	l.night.Score = l.pool.run()
	l.count(l.pool.now)
	hours := time.Duration(l.pool.now - begin).Hours()
	l.night.Mean /= hours
	return &l.night, l.err
}

// next is when something happens in the pool.
func (l *landlord) next() work.Time {
	if l.wishes {
		return l.pool.now
	}
	at := work.Time(0)
	for _, x := range l.due {
		at = sooner(at, x.at)
	}
	if t, ok := l.writer.Engine.NextDeadline(); ok {
		at = sooner(at, t)
	}
	return at
}

func (l *landlord) happens(now work.Time) {
	if l.wishes {
		l.wishes = false
		l.grant(now)
		return
	}
	evs := []engine.Event{}
	l.due = slices.DeleteFunc(l.due, func(x later) bool {
		if x.at <= now {
			evs = append(evs, x.ev)
		}
		return x.at <= now
	})
	if len(evs) == 0 {
		evs = append(evs, engine.Tick{})
	}
	l.tell(now, evs...)
}

func (l *landlord) need(n schedule.Need)          { l.needs, l.wishes = n.Workers, true }
func (l *landlord) takeBack(id schedule.WorkerID) { l.back, l.wishes = append(l.back, id), true }

// grant ends workers that were given back, and asks for as many as are needed.
func (l *landlord) grant(now work.Time) {
	for _, id := range l.back {
		if x := l.tenants[id]; x != nil && x.runs {
			l.pool.leave(id)
			l.ends(now, id)
			l.tell(now, engine.ProcessExited{Owner: x.owner})
		}
	}
	l.back = l.back[:0]
	have, waiting := 0, []work.TaskID{}
	for id, x := range l.tenants { // order: sorted below
		if x.worker {
			have++
			if !x.runs {
				waiting = append(waiting, id)
			}
		}
	}
	slices.Sort(waiting)
	for ; have > l.needs && len(waiting) > 0; have-- {
		last := waiting[len(waiting)-1]
		waiting = waiting[:len(waiting)-1]
		delete(l.tenants, last)
		l.tell(now, engine.Cancel{Task: last, By: "endpoint"})
	}
	for ; have < l.needs; have++ {
		l.tell(now, engine.Submit{Spec: work.Spec{Tenant: "endpoint", Pool: "all", Priority: work.High, Class: work.Inference, Command: []string{"worker"},
			Request: work.Request{GPUs: 1}}})
	}
}

// tell gives events to the pool's engine, and does what it says.
func (l *landlord) tell(now work.Time, evs ...engine.Event) {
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
			l.tenants[r.Task] = &tenancy{worker: true}
		}
	}
	for _, c := range slices.Clone(b.Commands) {
		l.does(now, c)
	}
}

func (l *landlord) after(now work.Time, d time.Duration, ev engine.Event) {
	l.due = append(l.due, later{now.Add(d), ev})
}

// does what the pool wants of one GPU.
func (l *landlord) does(now work.Time, c work.Want) {
	id := c.Owner.Task
	x := l.tenants[id]
	switch c.Do {
	case work.Carve, work.Free:
		if c.Do == work.Free && x != nil && x.owner == c.Owner { // training that has ended by itself
			l.ends(now, id)
		}
		l.after(now, time.Second, engine.Done(c, nil))
	case work.Start:
		l.count(now)
		if x == nil {
			x = &tenancy{}
			l.tenants[id] = x
			l.after(now, trainFor-l.writer.Engine.Task(id).Saved, engine.ProcessExited{Owner: c.Owner})
		}
		x.owner, x.runs = c.Owner, true
		l.after(now, 0, engine.Done(c, nil))
		if x.worker {
			l.pool.join(id, c.Host, 1)
		}
		l.night.Most = max(l.night.Most, l.held(true))
	case work.Stop:
		if x != nil && x.worker {
			l.pool.send(schedule.Leave{Worker: id, By: now.Add(c.Grace)})
			return
		}
		l.night.Preempted++
		l.ends(now, id)
		l.after(now, trainSaves, engine.ProcessExited{Owner: c.Owner, Exit: work.Exit{Code: 143, Signal: "SIGTERM"}})
	case work.Resize, work.Watch, work.Suspend, work.Resume:
	}
}

func (l *landlord) ends(now work.Time, id work.TaskID) {
	l.count(now)
	delete(l.tenants, id)
	l.night.Least = min(l.night.Least, l.held(true))
}

// held is how many GPUs workers hold, or training.
func (l *landlord) held(workers bool) int {
	n := 0
	for _, x := range l.tenants { // order: a sum
		if x.runs && x.worker == workers {
			n++
		}
	}
	return n
}

// count adds up who held GPUs until now.
func (l *landlord) count(now work.Time) {
	hours := time.Duration(now - l.seen).Hours()
	l.night.TrainingHours += hours * float64(l.held(false))
	l.night.Mean += hours * float64(l.held(true))
	l.seen = now
}
