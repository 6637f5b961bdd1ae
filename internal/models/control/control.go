// Package control connects the model scheduler to the GPU pool: it submits the workers that the scheduler wants, and
// gives idle ones back. It is as pure as the scheduler, so the server and the simulator both run it. It looks at all
// workers whenever one of them, or the demand for them, changes.
package control

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// Pool is the GPU pool. Its methods must neither block nor call the Controller.
type Pool interface {
	// Workers lists those that are live or failed recently, oldest first.
	Workers() []Worker
	// Submit requests a worker. The answer is a call of Controller.Submitted.
	Submit(class string)
	Cancel(id work.TaskID)
	// Diagnose finds out why a worker failed. The answer is a call of Controller.Diagnosed.
	Diagnose(w Worker)
	// Reclaimable returns the first of the idle workers whose GPUs a queued task could use, and that task; 0 means none.
	Reclaimable(idle []work.TaskID) (worker, task work.TaskID)
}

// Controller wraps a scheduler. Its other methods only take note; the next Step acts on them.
type Controller struct {
	*schedule.Scheduler
	pool Pool
	now  work.Time
	out  []schedule.Command

	classes     map[string]*class
	leaving     map[work.TaskID]bool // workers that no longer count towards their class
	stale       bool                 // the classes must be provisioned again
	retryAt     work.Time            // the end of the earliest backoff; 0 if there is none
	reclaimedAt work.Time            // when queued tasks were last offered the idle workers
}

// New returns a controller without models or workers.
func New(s *schedule.Scheduler, pool Pool) *Controller {
	return &Controller{Scheduler: s, pool: pool, classes: map[string]*class{}, leaving: map[work.TaskID]bool{}}
}

// Step applies an event, which may be nil, and returns the commands for workers and requests. They are valid until the
// next Step.
func (c *Controller) Step(now work.Time, ev schedule.Event) []schedule.Command {
	c.now, c.out = now, c.out[:0]
	if ev != nil {
		c.apply(ev)
	}
	c.reclaimIdleWorker()
	for c.stale || c.retryAt != 0 && c.retryAt <= now {
		c.provisionAll()
	}
	return c.out
}

// Next is when a Tick is wanted if nothing else happens first; 0 means never.
func (c *Controller) Next() work.Time { return earliest(c.Scheduler.Next(), c.retryAt) }

func earliest(a, b work.Time) work.Time { return cmp.Or(min(a, b), a, b) }

// PoolChanged notes that Pool.Workers may have changed.
func (c *Controller) PoolChanged() { c.stale = true }

// apply passes an event to the scheduler, and notes what it and the commands mean for provisioning.
func (c *Controller) apply(ev schedule.Event) {
	switch ev := ev.(type) {
	case schedule.WorkerUpdated:
		c.class(ev.Class).forgetFailures(ev.ID)
	case schedule.DrainWorker:
		c.setLeaving(ev.Worker)
	case schedule.WorkerPreempted:
		c.setLeaving(ev.Worker)
	case schedule.WorkerExited:
		delete(c.leaving, ev.Worker)
	}
	for _, command := range c.Scheduler.Step(c.now, ev) {
		switch command := command.(type) {
		case schedule.SetDesiredWorkers:
			c.class(command.Class).desired, c.stale = command.Workers, true
		case schedule.ReleaseWorker:
			c.setLeaving(command.Worker)
		}
		c.out = append(c.out, command)
	}
}

func (c *Controller) setLeaving(id work.TaskID) { c.leaving[id], c.stale = true, true }

// MinIdle is how long a worker must have had no request before a queued task gets its GPUs. It is short, but outlasts
// the pauses of a client that sends one request after another.
const MinIdle = 10 * time.Second

// reclaimIdleWorker releases one idle worker whose GPUs would let a queued task start. It looks at most once a second.
func (c *Controller) reclaimIdleWorker() {
	if c.now < c.reclaimedAt.Add(time.Second) {
		return
	}
	c.reclaimedAt = c.now
	if idle := c.IdleWorkers(c.now, MinIdle); len(idle) > 0 {
		if worker, task := c.pool.Reclaimable(idle); worker != 0 {
			why := schedule.Reason{Code: schedule.Reclaimed, Detail: "its worker had been idle for " + MinIdle.String(), ForTask: task}
			c.apply(schedule.DrainWorker{Worker: worker, Reason: why})
		}
	}
}
