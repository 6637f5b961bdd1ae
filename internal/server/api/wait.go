package api

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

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
