package access

import (
	"cmp"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// keptForRerun is how long the shell of a task that failed or expired is kept for `gpupool task rerun`.
const keptForRerun = 7 * 24 * time.Hour

// Shells deletes a task's stored shell (its submitter's directory and environment) once the task has ended and
// cannot be rerun, because environments contain credentials. It is a loop.Watcher.
type Shells struct {
	store secrets.Store
	log   *slog.Logger

	mu    sync.Mutex
	of    map[work.TaskID]shell
	tasks map[shell]int // reference counts; the tasks of an array share a shell
	ended []endedTask   // tasks whose shells are kept for a rerun, oldest first
}

type endedTask struct {
	id work.TaskID
	at work.Time
}

type shell struct{ tenant, name string }

func newShells(store secrets.Store, log *slog.Logger) *Shells {
	return &Shells{store: store, log: log, of: map[work.TaskID]shell{}, tasks: map[shell]int{}}
}

// Seed counts the references of the recovered tasks, and deletes all other shells.
func (s *Shells) Seed(e *engine.Engine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.of)
	clear(s.tasks)
	s.ended = nil
	for _, t := range e.Tasks() {
		switch {
		case !t.State.Terminal() || t.OnEndPending():
			s.add(t.ID, t.Spec)
		case t.Spec.Shell != "" && t.RerunAs == 0 && t.State.Rerunnable(t.Reason.Code) && e.Now() < t.Ended.Add(keptForRerun):
			s.add(t.ID, t.Spec)
			s.ended = append(s.ended, endedTask{t.ID, t.Ended})
		}
	}
	slices.SortFunc(s.ended, func(a, b endedTask) int { return cmp.Compare(a.at, b.at) })
	s.warn(s.store.PruneShells(func(tenant, name string) bool { return s.tasks[shell{tenant, name}] > 0 }))
}

func (s *Shells) add(id work.TaskID, spec *work.Spec) {
	if x := (shell{spec.Tenant, spec.Shell}); x.name != "" && s.of[id] != x {
		s.of[id] = x
		s.tasks[x]++
	}
}

// Commit implements loop.Watcher.
func (s *Shells) Commit(c loop.Commit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ev := range c.Events { // Add first, because an on-end command needs the shell of the task that has just ended.
		if f, is := ev.Fact.(engine.Submitted); is {
			s.add(f.Task, f.Spec)
		}
	}
	for _, ev := range c.Events {
		switch f := ev.Fact.(type) {
		case engine.Submitted:
			s.release(f.RerunOf)
		case engine.Became:
			if _, has := s.of[f.Task]; has && f.State.Rerunnable(f.Reason.Code) {
				s.ended = append(s.ended, endedTask{f.Task, ev.At})
			} else if f.State.Terminal() {
				s.release(f.Task)
			}
		case engine.Forgotten:
			for _, id := range f.Tasks {
				s.release(id)
			}
		}
	}
	for len(s.ended) > 0 && c.At >= s.ended[0].at.Add(keptForRerun) {
		s.release(s.ended[0].id)
		s.ended = s.ended[1:]
	}
}

// release deletes a task's shell, unless another task needs it.
func (s *Shells) release(id work.TaskID) {
	x, has := s.of[id]
	if !has {
		return
	}
	delete(s.of, id)
	s.tasks[x]--
	if s.tasks[x] == 0 {
		delete(s.tasks, x)
		s.drop(x)
	}
}

// Published implements loop.Watcher.
func (s *Shells) Published(*loop.View) {}

// ReleaseUnused deletes the shell of a rejected submission, unless a task needs it.
func (s *Shells) ReleaseUnused(tenant, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tasks[shell{tenant, name}] == 0 {
		s.drop(shell{tenant, name})
	}
}

// drop deletes a shell, or tries again later if a backup has pinned it. s.mu is held.
func (s *Shells) drop(x shell) {
	err := s.store.DeleteShell(x.tenant, x.name)
	if !errors.Is(err, secrets.ErrPinned) {
		s.warn(err)
		return
	}
	time.AfterFunc(time.Second, func() { s.ReleaseUnused(x.tenant, x.name) })
}

func (s *Shells) warn(err error) {
	if err != nil {
		s.log.Warn("cannot delete the stored environment of an ended task", "err", err)
	}
}
