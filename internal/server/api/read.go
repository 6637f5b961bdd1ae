package api

import (
	"context"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// read calls f with a view, under the host's lock.
func (s *server) read(f func(view)) {
	use := s.usage()
	s.host.Read(func(e *engine.Engine) { f(view{e, use}) })
}

// usage is the newest samples, by slice.
func (s *server) usage() map[useKey]apitype.Use {
	out := map[useKey]apitype.Use{}
	for _, samples := range s.host.Samples() {
		for _, x := range samples {
			out[useKey{x.Owner, x.GPUID}] = apitype.Use{Compute: x.Compute, MemoryMiB: x.MemMiB, Processes: x.Procs}
		}
	}
	return out
}

// find returns a task that the caller may see. Another tenant's is as unknown as
// one that never was.
func find(e *engine.Engine, c caller, id work.TaskID) (*engine.Task, error) {
	if t := e.Task(id); t != nil && c.owns(t.Spec.Tenant) {
		return t, nil
	}
	return nil, work.Errorf(work.CodeNotFound, "task %d not found; ended tasks are retained for a limited time", id)
}

// look reads one task that the caller may see.
func (s *server) look(ctx context.Context, id work.TaskID, f func(view, *engine.Task) error) (err error) {
	s.read(func(v view) {
		var t *engine.Task
		if t, err = find(v.Engine, who(ctx), id); err == nil {
			err = f(v, t)
		}
	})
	return err
}

// exists is for a look that only checks that the caller may see a task.
func exists(view, *engine.Task) error { return nil }

// fromTask returns what f makes of a task that the caller may see.
func fromTask[T any](ctx context.Context, s *server, id work.TaskID, f func(view, *engine.Task) T) (out T, err error) {
	err = s.look(ctx, id, func(v view, t *engine.Task) error {
		out = f(v, t)
		return nil
	})
	return out, err
}

// isKubernetes reports whether the pools are those of a Kubernetes cluster.
func isKubernetes(e *engine.Engine) bool {
	return slices.ContainsFunc(e.Pools(), func(p engine.PoolView) bool { return p.AsCut })
}

// await calls ready now and whenever something has happened to a task, until ready
// says true or fails. It fails when ctx ends or the host does.
func (s *server) await(ctx context.Context, id work.TaskID, ready func() (bool, error)) error {
	return s.host.Await(ctx, func(ev loop.Event) (bool, error) {
		if ev.Fact != nil && ev.Task != id {
			return false, nil
		}
		return ready()
	})
}

// awaitTask waits until done holds for a task that the caller may see.
func (s *server) awaitTask(ctx context.Context, id work.TaskID, done func(*engine.Task) bool) error {
	return s.await(ctx, id, func() (bool, error) {
		return fromTask(ctx, s, id, func(_ view, t *engine.Task) bool { return done(t) })
	})
}

// wait returns when done holds for a task that the caller may see, or the time of q
// is over, or the host is stopping: the answer is then what there is.
func (s *server) wait(ctx context.Context, id work.TaskID, q WaitQuery, done func(*engine.Task) bool) error {
	d, err := q.duration()
	if err != nil || d == 0 {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	_ = s.awaitTask(limited, id, done) // The caller reads the task next, and finds what is wrong.
	return nil
}
