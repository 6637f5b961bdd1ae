package serving

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/models/control"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

// pool is the server's scheduler core on simulated hosts. The server's controller submits the workers to it, where they
// compete with any jobs. Only the site is simulated here.
type pool struct {
	*cluster
	control  *control.Controller
	writer   *loop.Writer
	reader   query.Reader
	due      []poolEvent // in time order
	commands int         // of the core, so far

	workerIDs []work.TaskID
	running   map[work.TaskID]work.Owner     // workers and jobs
	jobLength func(*work.Spec) time.Duration // nil without jobs
	observe   func(work.Command)             // called before each command of the core; may be nil

	hostReadyAt   map[string]work.Time // of the hosts in use; see ClusterConfig.NodeDelay
	brokenClasses map[string]bool      // their workers fail at once, as with an image that cannot be pulled
}

type poolEvent struct {
	at work.Time
	do func()
}

const (
	poolName       = "all"
	grantTime      = time.Second      // to prepare or free a task's GPUs
	checkpointTime = 20 * time.Second // from a job's stop signal to its exit
)

// newPool returns a cluster that begins without workers, as a new server does.
func newPool(t *Traffic, gpus int, c ClusterConfig, o Objectives) *pool {
	p := &pool{writer: loop.NewWriter(engine.Config{Models: sim.Geometries("H100-80GB")}), running: map[work.TaskID]work.Owner{}}
	p.reader = query.NewReader(&query.State{Engine: p.writer.Engine})
	p.hostReadyAt = map[string]work.Time{}
	p.startController(c)
	p.cluster = newCluster(t, c, o, p.control)
	p.cluster.pool = p
	p.apply(engine.SetPools{Pools: []work.Pool{{Name: poolName, Mode: work.Static}}})
	p.apply(engine.SetTenant{Tenant: work.Tenant{Name: control.WorkerTenant}})
	var hosts []int
	for ; gpus > 0; gpus -= c.hostGPUs() {
		hosts = append(hosts, min(gpus, c.hostGPUs()))
	}
	p.setHosts(hosts...)
	return p
}

func (p *pool) startController(c ClusterConfig) {
	p.control = control.New(schedule.New(schedule.Config{Autoscaled: c.Autoscaled, NoRearrange: c.NoRearrange}), p)
	p.control.Autoscaled = c.Autoscaled
	p.control.Sharing = sharing{p.reader, p}
}

// setHosts gives the pool hosts with these numbers of GPUs. The core only counts whole GPUs, so their kind is arbitrary.
func (p *pool) setHosts(gpus ...int) {
	var shapes []string
	for _, n := range gpus {
		shapes = append(shapes, fmt.Sprint(n, "xH100-80GB"))
	}
	hosts, _ := fake.ParseHosts(strings.Join(shapes, ",")) // With too many GPUs there are no hosts, and all requests fail.
	p.apply(engine.Inventory{Site: "fake", Hosts: hosts})
}

func (p *pool) after(d time.Duration, do func()) {
	i := len(p.due)
	for i > 0 && p.due[i-1].at > p.now.Add(d) {
		i--
	}
	p.due = slices.Insert(p.due, i, poolEvent{p.now.Add(d), do})
}

func (p *pool) applyAfter(d time.Duration, ev engine.Event) { p.after(d, func() { p.apply(ev) }) }

// next returns the time of the pool's next action, or 0 if there is none.
func (p *pool) next() (at work.Time) {
	if t, ok := p.writer.Engine.NextDeadline(); ok {
		at = t
	}
	if len(p.due) > 0 {
		at = earliest(at, p.due[0].at)
	}
	return at
}

// step carries out that action.
func (p *pool) step() {
	if len(p.due) > 0 && p.due[0].at <= p.now {
		do := p.due[0].do
		p.due = p.due[1:]
		do()
	} else if before := p.commands; p.apply(engine.Tick{}).Err == nil && p.commands == before {
		return
	}
	p.control.PoolChanged()
	p.send(nil)
}

// apply sends an event to the core, and executes its commands.
func (p *pool) apply(ev engine.Event) loop.Reply {
	b, _ := p.writer.Apply(context.Background(), p.now, ev) // Only a journal can fail.
	for _, c := range b.Commands {
		p.execute(c)
	}
	return b.Replies[0]
}

func (p *pool) execute(c work.Command) {
	p.commands++
	if p.observe != nil {
		p.observe(c)
	}
	id := c.Owner.Task
	task := p.writer.Engine.Task(id)
	switch isWorker := task != nil && task.Tenant() == control.WorkerTenant; {
	case c.Action == work.Start:
		p.running[id] = c.Owner
		p.applyAfter(0, engine.SuccessEvent(c, nil))
		switch class := task.Spec.Name; {
		case !isWorker: // It runs for the time that its checkpoints have not covered.
			p.applyAfter(p.jobLength(task.Spec)-task.SavedRunTime, engine.ProcessExited{Owner: c.Owner})
		case p.brokenClasses[class]:
			p.applyAfter(grantTime, engine.ProcessExited{Owner: c.Owner, Exit: work.Exit{Code: 1}})
		default:
			p.startWorker(id, c.Host, task.Spec)
		}
	case c.Action == work.Stop && p.workers[id] != nil:
		p.inbox = append(p.inbox, event.WorkerPreempted{Worker: id, Deadline: p.now.Add(c.Grace)})
	case c.Action == work.Stop:
		delete(p.running, id)
		p.applyAfter(min(checkpointTime, c.Grace), engine.ProcessExited{Owner: c.Owner, Exit: work.Exit{Code: 143, Signal: "SIGTERM"}})
	case c.Action == work.CreateSlices || c.Action == work.Free:
		delete(p.running, id)
		p.applyAfter(grantTime, engine.SuccessEvent(c, nil))
	}
}

// startWorker lets a worker join once its host has.
func (p *pool) startWorker(id work.TaskID, host string, spec *work.Spec) {
	if p.hostReadyAt[host] == 0 {
		p.hostReadyAt[host] = p.now.Add(p.costs.NodeDelay)
	}
	if wait := p.hostReadyAt[host].Sub(p.now); wait > 0 {
		p.after(wait, func() { p.startWorker(id, host, spec) })
	} else if _, wanted := p.running[id]; wanted {
		w := p.addWorker(id, host, spec.Request.GPUs)
		w.Class = spec.Name
		p.inbox = append(p.inbox, w.WorkerUpdated)
	}
}

// releaseHosts gives the hosts without workers back to the autoscaler.
func (p *pool) releaseHosts() {
	workers := slices.Collect(maps.Values(p.workers))
	maps.DeleteFunc(p.hostReadyAt, func(host string, at work.Time) bool {
		return at < p.now && !slices.ContainsFunc(workers, func(w *simWorker) bool { return w.Host == host })
	})
}

// release ends a worker.
func (p *pool) release(id work.TaskID) {
	p.after(0, func() {
		p.apply(engine.ProcessExited{Owner: p.running[id]})
		p.removeWorker(id)
		p.releaseHosts()
	})
}

// Workers implements control.Pool.
func (p *pool) Workers() (all []control.Worker) {
	workers := p.reader.Workers(p.workerIDs)
	p.workerIDs = nil
	for _, w := range workers {
		if failed := w.State == work.Failed; failed || !w.State.Terminal() {
			p.workerIDs = append(p.workerIDs, w.ID)
			hasHost := p.hostReadyAt[w.Part.Host] <= p.now // Until then it would be queued.
			all = append(all, control.Worker{
				ID: w.ID, Class: w.Spec.Name, Failed: failed, Reason: w.Reason, Missing: w.LostGPU,
				Starting: w.HoldsResources && hasHost, Running: w.State == work.StateRunning && hasHost,
			})
		}
	}
	return all
}

// Submit implements control.Pool. The task is named after its class, whose name begins with its number of GPUs.
func (p *pool) Submit(class string) {
	p.after(0, func() {
		gpus, _, _ := strings.Cut(class, "-")
		spec := control.WorkerSpec(poolName, work.Request{GPUs: parseNumericName(gpus)}, []string{"worker"})
		spec.Name = class
		r := p.apply(engine.Submit{Spec: spec})
		p.workerIDs = append(p.workerIDs, r.Task)
		p.control.Submitted(p.now, class, r.Err)
	})
}

// Cancel implements control.Pool.
func (p *pool) Cancel(id work.TaskID) {
	p.workerIDs = without(p.workerIDs, id)
	p.applyAfter(0, engine.Cancel{Task: id, By: "the model endpoint"})
}

// Diagnose implements control.Pool.
func (p *pool) Diagnose(w control.Worker) {
	p.after(0, func() { p.control.Diagnosed(w, w.Reason.Msg) })
}

// sharing implements control.Sharing.
type sharing struct {
	query.Reader
	pool *pool
}

// SetFloor implements control.Sharing.
func (s sharing) SetFloor(pool string, floor *work.Floor) {
	s.pool.applyAfter(0, engine.SetFloor{Pool: pool, Floor: floor})
}
