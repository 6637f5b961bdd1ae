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

// findTask returns a task that the caller may see. Another tenant's is reported as not found.
func findTask(e *engine.Engine, c caller, id work.TaskID) (*engine.Task, error) {
	if t := e.Task(id); t != nil && c.owns(t.Spec.Tenant) {
		return t, nil
	}
	return nil, work.Errorf(work.CodeNotFound, "task %d not found; ended tasks are retained for a limited time", id)
}

// readTask calls f, under the host's lock, with a task that the caller may see.
func (s *server) readTask(ctx context.Context, id work.TaskID, f func(view, *engine.Task) error) (err error) {
	s.read(func(v view) {
		var t *engine.Task
		if t, err = findTask(v.Engine, who(ctx), id); err == nil {
			err = f(v, t)
		}
	})
	return err
}

// checkVisible makes readTask check only that the caller may see the task.
func checkVisible(view, *engine.Task) error { return nil }

// fromTask returns what f makes of a task that the caller may see.
func fromTask[T any](ctx context.Context, s *server, id work.TaskID, f func(view, *engine.Task) T) (out T, err error) {
	err = s.readTask(ctx, id, func(v view, t *engine.Task) error {
		out = f(v, t)
		return nil
	})
	return out, err
}

// isKubernetes reports whether the pools are those of a Kubernetes cluster.
func isKubernetes(e *engine.Engine) bool {
	return slices.ContainsFunc(e.Pools(), func(p engine.PoolView) bool { return p.AsCut })
}

// await calls ready now and after each fact about a task, until it returns true or an error.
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

// longPoll returns when done holds for a task, the query's time is over, or the host stops.
func (s *server) longPoll(ctx context.Context, id work.TaskID, q WaitQuery, done func(*engine.Task) bool) error {
	d, err := q.duration()
	if err != nil || d == 0 {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	_ = s.awaitTask(limited, id, done) // The caller reads the task next, and finds what is wrong.
	return nil
}
