package api

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// wakeFor wakes a task if it is parked, and otherwise restarts its idle time. A forwarded connection needs no such
// call: the site sees it like any other, and can tell polling from use.
func (s *server) wakeFor(ctx context.Context, id runner.ID, what string) error {
	_, err := s.host.Do(ctx, engine.Activity{Task: work.TaskID(id.Task), Epoch: id.Epoch, Waiting: what})
	return err
}

// awaitAwake is wakeFor, and waits until the task has resumed or ended. Its GPUs may be lent, so the wait has no limit.
func (s *server) awaitAwake(ctx context.Context, id runner.ID, what string) error {
	if err := s.wakeFor(ctx, id, what); err != nil {
		return err
	}
	return s.awaitTask(ctx, work.TaskID(id.Task), func(t *engine.Task) bool { return !t.Suspended() })
}
