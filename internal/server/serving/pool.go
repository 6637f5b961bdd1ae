package serving

import (
	"context"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/control"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// classLabel is the task label that holds a worker's class: its pool, image, GPU request and user. A worker is a task
// that holds GPUs and runs inference engines on them.
const classLabel = work.WorkerLabel

// protocolLabel is the task label that holds endpoint.Task.SubmittedFor.
const protocolLabel = "worker.protocol"

// workerPool implements endpoint.Pool by running workers as tasks.
type workerPool struct {
	opts *Options

	mu      sync.Mutex
	ids     []work.TaskID // workers that are unfinished or have failed recently
	changed chan struct{} // closed and replaced whenever a worker may have changed
}

// newPool also completes o, because the pool is the hardware of o.server.
func newPool(o *Options) *workerPool {
	p := &workerPool{opts: o, changed: make(chan struct{})}
	o.server = newServer(o, p)
	return p
}

// watch tracks workers through the event loop's state changes until ctx ends. It calls reloadModels when the model
// definitions or the available GPU models may have changed.
func (p *workerPool) watch(ctx context.Context, reloadModels func()) {
	_ = p.opts.Loop.Await(ctx, func(ev loop.Event) (bool, error) { // It fails only on shutdown.
		switch f := ev.Fact.(type) {
		case nil: // the first call, or events were missed
			p.resync()
			reloadModels()
		case engine.ModelDefinitionSet,
			engine.HostJoined, engine.HostInfoReplaced, engine.HostPoolChanged, engine.HostAvailabilityChanged:
			reloadModels()
			p.update(func() {}) // A worker's node may have been lost.
		case engine.Submitted:
			if f.Spec.IsModelWorker() {
				p.add(f.Task)
			}
		case engine.GPUHealthChanged: // A node may have been cordoned, or another program may use a GPU.
			reloadModels()
			p.update(func() {})
		default:
			if ev.Tenant == WorkerTenant {
				p.update(func() {}) // Only wake the waiters.
			}
		}
		return false, nil // Keep watching.
	})
}

// resync rebuilds the list of workers from the state.
func (p *workerPool) resync() {
	var ids []work.TaskID
	for _, t := range slices.Backward(p.opts.Loop.RecentTasks(WorkerTenant, math.MaxInt)) {
		if t.Spec.IsModelWorker() && !t.State.Terminal() {
			ids = append(ids, t.ID)
		}
	}
	p.update(func() { p.ids = ids })
}

// update calls f under the lock, and wakes the goroutines that wait for a change.
func (p *workerPool) update(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	close(p.changed)
	p.changed = make(chan struct{})
}

// add tracks a worker, unless it is tracked already.
func (p *workerPool) add(id work.TaskID) {
	p.update(func() {
		if !slices.Contains(p.ids, id) {
			p.ids = append(p.ids, id)
		}
	})
}

// Tasks implements endpoint.Pool. It also stops tracking ended workers, except those that failed in the last hour.
func (p *workerPool) Tasks() (all []endpoint.Task, changed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := work.TimeOf(time.Now())
	workers := p.opts.Loop.Workers(p.ids)
	p.ids = nil
	for _, w := range workers {
		failedRecently := w.State == work.Failed && now.Sub(w.Ended) <= time.Hour
		if w.State.Terminal() && !failedRecently {
			continue
		}
		task := endpoint.Task{
			ID:       runner.ID{Task: uint64(w.ID), Epoch: w.ProcessEpoch},
			Class:    w.Spec.Labels[classLabel], // If no model has it any more, the worker is released.
			Running:  w.State == work.StateRunning,
			Starting: w.HoldsResources,
		}
		locate(&task, w)
		task.SubmittedFor, _ = strconv.Atoi(w.Spec.Labels[protocolLabel]) // It is 0 without the label.
		task.NodeLost = task.Running && p.opts.Pods != nil && p.opts.Pods.IsUnreachable(task.Host)
		task.Draining = w.Draining
		task.LostGPU = w.LostGPU
		task.Cordoned = w.Draining || p.opts.Pods != nil && p.opts.Pods.IsCordoned(task.Host)
		switch w.State {
		case work.Queued:
			task.Reason, task.StartFailure = w.Reason, w.StartFailure
			if w.Reason.Code == work.WaitRetry {
				task.Reason.Msg = w.StartFailure
			}
		case work.Failed:
			task.Reason = w.Reason.Code.Reasonf("task %d: %s (gpupool logs %d)", w.ID, w.Reason.Msg, w.ID)
			task.FailedAt = w.Ended
		}
		p.ids = append(p.ids, w.ID)
		all = append(all, task)
	}
	return all, p.changed
}

// locate fills in where a worker runs, and how much GPU memory it has there.
func locate(t *endpoint.Task, w query.Worker) {
	t.Host = w.Part.Host
	t.GPUKind, t.GPUs = w.GPU.Key, w.GPUs
	t.DeviceMiB = w.GPU.MemoryMiB
	for _, slice := range w.Part.Slices {
		t.Devices = append(t.Devices, slice.GPUID)
		t.SliceMiB = t.DeviceMiB
		t.IsShare = slice.Share != nil
		if t.IsShare {
			t.SliceMiB = slice.Share.MemMiB
		} else if slice.Profile != "" {
			t.SliceMiB = resolve.SliceMiB(w.GPU, work.Request{Profile: slice.Profile})
		}
	}
}

// spec returns the task spec of a worker.
func (p *workerPool) spec(c endpoint.Submission) work.Spec {
	s := control.WorkerSpec(c.Pool, c.Request, p.opts.WorkerCommand)
	s.User = c.User
	if c.AnyUser && p.opts.Machine.DefaultUser != nil { // Without a default user, the task runs as root anyway.
		s.User = &work.User{Name: "root"}
	}
	if p.opts.server.SeesFilesOf(c.Image) {
		s.Env = hub.Inherited(os.Environ())
	}
	if p.opts.Remote {
		s.Env = append(s.Env, fmt.Sprint(runner.HostMiBPerGPUEnvPrefix, c.HostMiB))
	}
	s.Container = containerOf(c.Class)
	s.Stdin = true
	s.PreferHosts, s.NewHostGPUMiB = c.PreferHosts, c.NewHostGPUMiB
	s.AwaitsHost = p.opts.isAutoscaled() || c.Request.NodeSet != ""
	s.AvoidHosts = c.AvoidHosts
	s.SeparateStderr = true
	s.Labels = map[string]string{classLabel: c.String(), protocolLabel: strconv.Itoa(protocol.Version)}
	return s
}

func containerOf(c resolve.Class) work.Container {
	return work.Container{Image: c.Image, Volumes: c.Volumes, Network: c.Network}
}

// Submit implements endpoint.Pool.
func (p *workerPool) Submit(ctx context.Context, c endpoint.Submission) error {
	spec := p.spec(c)
	spec.Request = p.opts.Loop.Leftover(c.Pool, c.Request, c.MinGPUMiB)
	if old := p.opts.Loop.Status(c.Replaces).Spec; old != nil { // It may have had only what other tasks left of a GPU.
		spec.Request = old.Request
	}
	spec.Request.BesideMiB = c.BesideMiB
	id, err := p.opts.Loop.Apply(ctx, engine.Submit{Spec: spec})
	if err != nil {
		return err
	}
	p.add(id)
	if hosts := p.opts.selectedHosts(c.Request); hosts != nil { // The pool forgets a set that no task uses.
		_, err = p.opts.Loop.Apply(ctx, engine.SetNodeSets{Sets: map[string][]string{c.Request.NodeSet: hosts}})
	}
	return err
}

// Cancel implements endpoint.Pool.
func (p *workerPool) Cancel(ctx context.Context, id work.TaskID, why string) error {
	_, err := p.opts.Loop.Apply(ctx, engine.Cancel{Task: id, By: "the model endpoint, " + why})
	return err
}

// ExpectedStart implements endpoint.Pool.
func (p *workerPool) ExpectedStart(id work.TaskID) work.Time {
	if spec := p.opts.Loop.Status(id).Spec; spec != nil {
		return p.opts.Loop.EstimateStarts(spec.Pool)[id].Likely
	}
	return 0
}

// sharing implements control.Sharing.
type sharing struct {
	*loop.Loop
	storing atomic.Bool
}

// SetFloor implements control.Sharing. It stores one floor at a time, so that none overtakes a later one.
func (s *sharing) SetFloor(pool string, floor *work.Floor) {
	if !s.storing.Swap(true) {
		go func() {
			defer s.storing.Store(false)
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			_, _ = s.Apply(ctx, engine.SetFloor{Pool: pool, Floor: floor}) // The controller tries again.
		}()
	}
}
