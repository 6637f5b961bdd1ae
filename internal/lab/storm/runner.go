package storm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/freeze"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// fakeRunner is an in-memory runner whose processes exit when the simulation decides. It survives server crashes,
// and keeps every member that it ever ran so that duplicate starts are detected.
type fakeRunner struct {
	site.Programs   // nil: the simulation never reads logs or attaches to a process
	driver          *fake.Driver
	members         map[runner.ID]*member
	order           []*member // in start order
	duplicateStarts int       // processes started at an epoch that had run before
	failNext        bool      // makes the next call of injectedError fail
}

// member is the simulated process of one gang member in one epoch (one allocation of its task).
type member struct {
	id          runner.ID
	host        string
	sliceOwners []work.Owner // the owners of all slices that it has used
	exit        *runner.Exit // nil until it exits
	startFailed bool         // its start failed permanently
	suspended   bool
	stopping    bool // it has been sent a stop signal
	forgotten   bool // Forget was called, so lookup and filter skip it
}

func (m *member) owner() work.Owner { return local.OwnerOf(m.id) }

func (m *member) running() bool { return m.exit == nil && !m.startFailed }

func (r *fakeRunner) injectedError() error {
	if r.failNext {
		r.failNext = false
		return errors.New("told to fail")
	}
	return nil
}

func (r *fakeRunner) lookup(id runner.ID) *member {
	if m := r.members[id]; m != nil && !m.forgotten {
		return m
	}
	return nil
}

// Start implements runner.Runner.
func (r *fakeRunner) Start(_ context.Context, s runner.Spec) error {
	m := r.lookup(s.ID)
	switch {
	case m != nil && m.startFailed:
		return errors.New("it was refused before")
	case m != nil: // Start is idempotent.
		return nil
	}
	if r.members[s.ID] != nil { // The member has run before, and was forgotten.
		r.duplicateStarts++
	}
	m = &member{id: s.ID, host: s.Host}
	r.members[s.ID] = m
	r.order = append(r.order, m)
	if err := r.injectedError(); err != nil {
		m.startFailed = true
		return err
	}
	r.attach(m, m.owner())
	return nil
}

// attach marks an owner's slices as in use, so that freeing them fails.
func (r *fakeRunner) attach(m *member, o work.Owner) {
	m.sliceOwners = append(m.sliceOwners, o)
	r.driver.SetProcesses(o, 1)
}

func (r *fakeRunner) detach(m *member) {
	for _, o := range m.sliceOwners {
		r.driver.SetProcesses(o, 0)
	}
}

func (r *fakeRunner) end(m *member, x runner.Exit) {
	m.exit = &x
	m.suspended = false
	r.detach(m)
}

// Stop implements runner.Runner. The process exits in a later step.
func (r *fakeRunner) Stop(_ context.Context, id runner.ID, _ time.Duration, _ string) error {
	if err := r.injectedError(); err != nil {
		return err
	}
	if m := r.lookup(id); m != nil && m.running() {
		m.stopping = true
	}
	return nil
}

// Wait implements runner.Runner for a member that has ended.
func (r *fakeRunner) Wait(_ context.Context, id runner.ID) (runner.Status, error) {
	status := runner.Status{ID: id, State: runner.Exited}
	switch m := r.lookup(id); {
	case m == nil:
		status.Exit = &runner.Exit{LostReason: "not known"}
	case m.startFailed:
		status.Exit = &runner.Exit{LostReason: "never started"}
	case m.exit == nil:
		return runner.Status{}, fmt.Errorf("%s is still running, and Wait cannot block in a simulation", id)
	default:
		status.Exit = m.exit
	}
	return status, nil
}

// Status implements local.Runner. A start takes no time.
func (r *fakeRunner) Status(id runner.ID) (runner.Status, error) {
	if m := r.lookup(id); m != nil && m.exit != nil {
		return runner.Status{ID: id, State: runner.Exited, Exit: m.exit}, nil
	}
	return runner.Status{ID: id, State: runner.Running}, nil
}

// List implements runner.Runner.
func (r *fakeRunner) List(context.Context) (out []runner.Status, _ error) {
	for _, m := range r.filter(func(m *member) bool { return !m.startFailed }) {
		out = append(out, runner.Status{ID: m.id, State: runner.Running, Exit: m.exit})
	}
	return out, nil
}

// Forget implements runner.Runner.
func (r *fakeRunner) Forget(_ context.Context, id runner.ID) error {
	m := r.lookup(id)
	switch {
	case m == nil:
	case m.running():
		return fmt.Errorf("%s runs", id)
	default:
		m.forgotten = true
	}
	return nil
}

// Suspend implements runner.Suspender.
func (r *fakeRunner) Suspend(_ context.Context, id runner.ID) error {
	m := r.lookup(id)
	if m == nil || !m.running() {
		return fmt.Errorf("%s does not run", id)
	}
	if m.suspended {
		return nil
	}
	if err := r.injectedError(); err != nil {
		return err
	}
	m.suspended = true
	r.detach(m)
	return nil
}

// Resume implements runner.Suspender.
func (r *fakeRunner) Resume(_ context.Context, id runner.ID, previousDevices, _ []string) error {
	m := r.lookup(id)
	if m == nil || !m.running() {
		return fmt.Errorf("%s does not run", id)
	}
	if !m.suspended {
		return nil
	}
	if err := r.injectedError(); err != nil {
		return err
	}
	// Tasks with even IDs cannot resume on other GPUs, so that both outcomes are tested.
	if previousDevices != nil && id.Task%2 == 0 {
		return freeze.ErrCannotMove
	}
	m.suspended = false
	return nil
}

// filter returns the members that satisfy f, in start order.
func (r *fakeRunner) filter(f func(*member) bool) (out []*member) {
	for _, m := range r.order {
		if !m.forgotten && f(m) {
			out = append(out, m)
		}
	}
	return out
}
