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

// rerunRetention is how long the environment of an ended task is kept for `gpupool task rerun`.
const rerunRetention = 7 * 24 * time.Hour

// SubmitEnvs garbage-collects stored submission environments: the working directory and variables that a task was
// submitted with. Package secrets calls one a shell, and Spec.ShellEnvName refers to it. It may contain credentials, so
// it is deleted once the task has been rerun, or rerunRetention after its end.
// SubmitEnvs is a loop.Watcher.
type SubmitEnvs struct {
	store secrets.Store
	log   *slog.Logger

	mu        sync.Mutex
	byTask    map[work.TaskID]shellKey
	refCounts map[shellKey]int // the tasks of an array share a shell
	ended     []endedTask      // tasks whose shells are kept for a rerun, oldest first
}

type endedTask struct {
	id work.TaskID
	at work.Time
}

type shellKey struct{ tenant, name string }

func newShells(store secrets.Store, log *slog.Logger) *SubmitEnvs {
	return &SubmitEnvs{store: store, log: log, byTask: map[work.TaskID]shellKey{}, refCounts: map[shellKey]int{}}
}

// Seed counts the references of the recovered tasks, and deletes all other shells.
func (s *SubmitEnvs) Seed(e *engine.Engine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.byTask)
	clear(s.refCounts)
	s.ended = nil
	for _, t := range e.Tasks() {
		switch age := e.Clock().TimeSince(e.Now().Sub(t.Ended), e.Now()); {
		case !t.HasEnded() || t.OnEndPending(): // The task or its on-end command still needs the shell.
			s.add(t.ID, t.Spec)
		case t.Spec.ShellEnvName != "" && t.RerunTask == 0 && age < rerunRetention:
			// The task has not been rerun, and still can be.
			s.add(t.ID, t.Spec)
			s.ended = append(s.ended, endedTask{t.ID, e.Now().Add(-age)})
		}
	}
	slices.SortFunc(s.ended, func(a, b endedTask) int { return cmp.Compare(a.at, b.at) })
	s.warn(s.store.PruneShells(func(tenant, name string) bool { return s.refCounts[shellKey{tenant, name}] > 0 }))
}

func (s *SubmitEnvs) add(id work.TaskID, spec *work.Spec) {
	if key := (shellKey{spec.Tenant, spec.ShellEnvName}); key.name != "" && s.byTask[id] != key {
		s.byTask[id] = key
		s.refCounts[key]++
	}
}

// Commit implements loop.Watcher.
func (s *SubmitEnvs) Commit(c loop.Commit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ev := range c.Events { // Add first, because an on-end command needs the shell of the task that has just ended.
		if f, ok := ev.Fact.(engine.Submitted); ok {
			s.add(f.Task, f.Spec)
		}
	}
	for _, ev := range c.Events {
		switch f := ev.Fact.(type) {
		case engine.Submitted:
			s.release(f.RerunOf) // If this is a rerun, the task that it replaces needs no shell any more.
		case engine.StateChanged:
			if _, has := s.byTask[f.Task]; has && f.State.Terminal() {
				s.ended = append(s.ended, endedTask{f.Task, ev.At})
			}
		case engine.ClockSet:
			for i := range s.ended {
				work.Shift(f.Step, &s.ended[i].at)
			}
		case engine.TasksPurged:
			for _, id := range f.Tasks {
				s.release(id)
			}
		}
	}
	for len(s.ended) > 0 && c.At >= s.ended[0].at.Add(rerunRetention) {
		s.release(s.ended[0].id)
		s.ended = s.ended[1:]
	}
}

// release deletes a task's shell, unless another task needs it.
func (s *SubmitEnvs) release(id work.TaskID) {
	key, ok := s.byTask[id]
	if !ok {
		return
	}
	delete(s.byTask, id)
	s.refCounts[key]--
	if s.refCounts[key] == 0 {
		delete(s.refCounts, key)
		s.drop(key)
	}
}

// Published implements loop.Watcher.
func (s *SubmitEnvs) Published(*loop.View) {}

// ReleaseUnused deletes the shell of a rejected submission, unless a task needs it.
func (s *SubmitEnvs) ReleaseUnused(tenant, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refCounts[shellKey{tenant, name}] == 0 {
		s.drop(shellKey{tenant, name})
	}
}

// drop deletes a shell, or tries again later if a backup has pinned it. s.mu is held.
func (s *SubmitEnvs) drop(key shellKey) {
	err := s.store.DeleteShell(key.tenant, key.name)
	if !errors.Is(err, secrets.ErrPinned) {
		s.warn(err)
		return
	}
	time.AfterFunc(time.Second, func() { s.ReleaseUnused(key.tenant, key.name) })
}

func (s *SubmitEnvs) warn(err error) {
	if err != nil {
		s.log.Warn("cannot delete the stored environment of an ended task", "err", err)
	}
}
