package serving

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// label is the task label that holds a worker's class.
const label = "worker"

func isWorker(s *work.Spec) bool { return s.Tenant == Tenant && s.Labels[label] != "" }

// grace is the time in which a preempted worker finishes its requests and stops its engines.
const grace = 30 * time.Second

// pool implements endpoint.Pool by running workers as tasks.
type pool struct {
	o Options

	mu      sync.Mutex
	ids     []work.TaskID // workers that are unfinished or have failed recently
	changed chan struct{}
}

func newPool(o Options) *pool { return &pool{o: o, changed: make(chan struct{})} }

// follow watches facts until ctx ends. It calls models when the model definitions or the available GPU models may
// have changed.
func (p *pool) follow(ctx context.Context, models func()) {
	_ = p.o.Loop.Await(ctx, func(ev loop.Event) (bool, error) { // It fails only on shutdown.
		switch f := ev.Fact.(type) {
		case nil:
			p.resync()
			models()
		case engine.ServedSet, engine.HostJoined, engine.HostSet, engine.HostMoved, engine.HostChanged:
			models()
		case engine.Submitted:
			if isWorker(f.Spec) {
				p.add(f.Task)
			}
		default:
			if ev.Tenant == Tenant {
				p.update(func() {})
			}
		}
		return false, nil
	})
}

// resync rebuilds the list of workers from the state.
func (p *pool) resync() {
	var ids []work.TaskID
	for _, t := range slices.Backward(p.o.Loop.RecentTasks(Tenant, math.MaxInt)) {
		if isWorker(t.Spec) && !t.State.Terminal() {
			ids = append(ids, t.ID)
		}
	}
	p.update(func() { p.ids = ids })
}

// update calls f under the lock, and wakes the goroutines that wait for a change.
func (p *pool) update(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	close(p.changed)
	p.changed = make(chan struct{})
}

// add tracks a worker, unless it is tracked already.
func (p *pool) add(id work.TaskID) {
	p.update(func() {
		if !slices.Contains(p.ids, id) {
			p.ids = append(p.ids, id)
		}
	})
}

// Tasks implements endpoint.Pool.
func (p *pool) Tasks() (all []endpoint.Task, changed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := work.TimeOf(time.Now())
	workers := p.o.Loop.Workers(p.ids)
	p.ids = nil
	for _, w := range workers {
		if w.State.Terminal() && (w.State != work.Failed || now.Sub(w.Ended) > time.Hour) {
			continue
		}
		x := endpoint.Task{ID: runner.ID{Task: uint64(w.ID), Epoch: w.Attempt}, Runs: w.State == work.StateRunning, Starting: w.Leased}
		p.classify(&x, w.Spec)
		locate(&x, w)
		switch w.State {
		case work.Queued:
			x.Why = w.Reason
		case work.Failed:
			x.Why = work.Reasonf(w.Reason.Code, "task %d: %s (gpupool logs %d)", w.ID, w.Reason.Msg, w.ID)
			x.Failed = w.Ended
		}
		p.ids = append(p.ids, w.ID)
		all = append(all, x)
	}
	return all, p.changed
}

// classify fills in a worker's class. Up to release 0.4.0 its label also held the secrets and the user of its engines.
func (p *pool) classify(t *endpoint.Task, s *work.Spec) {
	var c endpoint.Class
	_ = json.Unmarshal([]byte(s.Labels[label]), &c) // No model has the zero class, so such a worker is released.
	c, t.RunAs = p.o.share(c)
	t.Class, t.Secrets = c.String(), s.Secrets
	t.Dedicated = t.Class != s.Labels[label] || len(s.Secrets) > 0
}

// locate fills in where a worker runs, and how much GPU memory it has there.
func locate(t *endpoint.Task, w query.Worker) {
	t.Host = w.Part.Host
	t.DeviceMiB = w.GPU.MemoryMiB
	for _, slice := range w.Part.Slices {
		t.Devices = append(t.Devices, slice.GPUID)
		t.SliceMiB = t.DeviceMiB
		if slice.Share != nil {
			t.SliceMiB = slice.Share.MemMiB
		} else if slice.Profile != "" {
			t.SliceMiB = sliceOf(w.GPU, work.Request{Profile: slice.Profile})
		}
	}
}

// spec returns the task spec of a worker.
func (p *pool) spec(c endpoint.Class) work.Spec {
	s := work.Spec{
		Name:    "models",
		Tenant:  Tenant,
		Pool:    c.Pool,
		Class:   work.Inference,
		Request: c.Request,
		Command: p.o.Worker,
		Secrets: c.Secrets,
		User:    c.User,
		Grace:   grace,
		TTL:     -1,
	}
	s.Priority = work.Normal
	if c.AnyUser && p.o.Machine.DefaultUser != nil { // Without one, the task is root anyway.
		s.User = &work.User{Name: "root"}
	}
	if p.o.canRead(c) {
		s.Env = hub.Inherited(os.Environ())
	}
	if p.o.Remote {
		s.Env = append(s.Env, fmt.Sprint(runner.HostMiBPerGPU, c.HostMiB))
	}
	s.Container = containerOf(c)
	s.Stdin = true
	s.Split = true
	s.OnIdle, s.Labels = work.IdleKeep, map[string]string{label: c.String()} // The endpoint releases idle workers itself.
	return s
}

func containerOf(c endpoint.Class) work.Container {
	return work.Container{Image: c.Image, Volumes: c.Volumes, Network: c.Network}
}

// Submit implements endpoint.Pool.
func (p *pool) Submit(ctx context.Context, c endpoint.Class) error {
	id, err := p.o.Loop.Apply(ctx, engine.Submit{Spec: p.spec(c)})
	if err == nil {
		p.add(id)
	}
	return err
}

// Cancel implements endpoint.Pool.
func (p *pool) Cancel(ctx context.Context, id work.TaskID) error {
	_, err := p.o.Loop.Apply(ctx, engine.Cancel{Task: id, By: "the model endpoint, which no longer needs it"})
	return err
}

// Starts implements endpoint.Pool.
func (p *pool) Starts(id work.TaskID) work.Time {
	if spec := p.o.Loop.Status(id).Spec; spec != nil {
		return p.o.Loop.Starts(spec.Pool)[id].Likely
	}
	return 0
}

// wanted is endpoint.Options.Wanted.
func (p *pool) wanted(idle []work.TaskID) (worker, task work.TaskID) {
	return p.o.Loop.WorkerToRelease(Tenant, idle)
}
