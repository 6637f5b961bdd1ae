package serving

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/server/loop"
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
	_ = p.o.Host.Await(ctx, func(ev loop.Event) (bool, error) { // It fails only on shutdown.
		switch f := ev.Fact.(type) {
		case nil:
			p.find()
			models()
		case engine.ServedSet, engine.HostJoined, engine.HostSet, engine.HostMoved, engine.HostChanged:
			models()
		case engine.Submitted:
			if isWorker(f.Spec) {
				p.add(f.Task)
			}
		default:
			if ev.Tenant == Tenant {
				p.note(func() {})
			}
		}
		return false, nil
	})
}

// find looks for workers among all tasks.
func (p *pool) find() {
	var ids []work.TaskID
	p.o.Host.Read(func(e *engine.Engine) {
		for _, t := range e.Tasks() {
			if isWorker(t.Spec) && !t.State.Terminal() {
				ids = append(ids, t.ID)
			}
		}
	})
	p.note(func() { p.ids = ids })
}

// note calls f under the lock, and wakes the goroutines that wait for a change.
func (p *pool) note(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	close(p.changed)
	p.changed = make(chan struct{})
}

// add tracks a worker, unless it is tracked already.
func (p *pool) add(id work.TaskID) {
	p.note(func() {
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
	p.o.Host.Read(func(e *engine.Engine) {
		p.ids = slices.DeleteFunc(p.ids, func(id work.TaskID) bool {
			t := e.Task(id)
			if t == nil || t.State.Terminal() && (t.State != work.Failed || now.Sub(t.Ended) > time.Hour) {
				return true
			}
			x := endpoint.Task{ID: runner.ID{Task: uint64(id), Epoch: t.Program()}, Runs: t.State == work.StateRunning, Starting: t.Lease() != nil}
			p.classify(&x, t.Spec)
			if l := t.Lease(); l != nil && len(l.Parts) > 0 {
				locate(&x, e, l.Parts[0].Part)
			}
			switch t.State {
			case work.Queued:
				x.Why = e.Why(t)
			case work.Failed:
				x.Why, x.Failed = work.Reasonf(t.Reason.Code, "task %d: %s (gpupool logs %d)", id, t.Reason.Msg, id), t.Ended
			}
			all = append(all, x)
			return false
		})
	})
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
func locate(t *endpoint.Task, e *engine.Engine, part work.Part) {
	t.Host = e.Hosts()[part.Host].Info.Name
	for _, slice := range part.Slices {
		m := e.Cluster().Geometry(slice.GPU).Model
		t.Devices, t.DeviceMiB, t.SliceMiB = append(t.Devices, e.GPUs()[slice.GPU].ID), m.MemoryMiB, m.MemoryMiB
		if slice.Share != nil {
			t.SliceMiB = slice.Share.MemMiB
		} else if slice.Profile != "" {
			t.SliceMiB = sliceOf(m, work.Request{Profile: slice.Profile})
		}
	}
}

// spec returns the task spec of a worker.
func (p *pool) spec(c endpoint.Class) work.Spec {
	s := work.Spec{Name: "models", Tenant: Tenant, Pool: c.Pool, Class: work.Inference, Request: c.Request, Command: p.o.Worker, Secrets: c.Secrets, User: c.User, Grace: grace, TTL: -1}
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
	s.Container, s.Stdin, s.Split = containerOf(c), true, true
	s.OnIdle, s.Labels = work.IdleKeep, map[string]string{label: c.String()} // The endpoint releases idle workers itself.
	return s
}

func containerOf(c endpoint.Class) work.Container {
	return work.Container{Image: c.Image, Volumes: c.Volumes, Network: c.Network}
}

// Submit implements endpoint.Pool.
func (p *pool) Submit(ctx context.Context, c endpoint.Class) error {
	id, err := p.o.Host.Do(ctx, engine.Submit{Spec: p.spec(c)})
	if err == nil {
		p.add(id)
	}
	return err
}

// Cancel implements endpoint.Pool.
func (p *pool) Cancel(ctx context.Context, id work.TaskID) error {
	_, err := p.o.Host.Do(ctx, engine.Cancel{Task: id, By: "the model endpoint, which no longer needs it"})
	return err
}

// Starts implements endpoint.Pool.
func (p *pool) Starts(id work.TaskID) (at work.Time) {
	p.o.Host.Read(func(e *engine.Engine) {
		if t := e.Task(id); t != nil {
			at = e.Starts(t.Spec.Pool)[id].Likely
		}
	})
	return at
}
