// Package fake is an in-memory runner for tests, in which a program costs only a timer.
//
// The first word of a command is its run time, such as 10s. With a second word it exits with code 3. A stopped
// program exits immediately.
package fake

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Runner implements local.Runner.
type Runner struct {
	runner.TaskAccess // nil: attach, exec and dial are not supported

	mu         sync.Mutex
	known      map[runner.ID]*Program
	fault      error
	startDelay time.Duration
}

// Program is the state of a simulated program.
type Program struct {
	Suspended bool
	Stopped   bool

	exit      *runner.Exit
	ended     chan struct{}
	remaining time.Duration // run time left at the last start or suspend
	resumedAt time.Time
	readyAt   time.Time
	timer     *time.Timer
	code      int // exit code if it runs to completion
	forgotten bool
}

// New returns a runner without programs.
func New() *Runner { return &Runner{known: map[runner.ID]*Program{}} }

// SetFault makes Status, Stop, Wait, Suspend and Resume fail with err. Pass nil to clear the fault.
func (r *Runner) SetFault(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fault = err
}

// SetStartDelay sets how long new programs stay in the starting state.
func (r *Runner) SetStartDelay(delay time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.startDelay = delay
}

// Program returns a copy of a program's state, or the zero value if it was never started.
func (r *Runner) Program(id runner.ID) Program {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.known[id]; p != nil {
		return *p
	}
	return Program{}
}

// find returns a program that is not forgotten. The caller holds the lock.
func (r *Runner) find(id runner.ID) (*Program, error) {
	p := r.known[id]
	if p != nil && p.forgotten {
		p = nil
	}
	return p, r.fault
}

// Start implements runner.Runner.
func (r *Runner) Start(_ context.Context, s runner.Spec) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.known[s.ID] != nil {
		return nil
	}
	runTime, err := time.ParseDuration(s.Command[0])
	if err != nil {
		return err
	}
	p := &Program{ended: make(chan struct{}), remaining: runTime, readyAt: time.Now().Add(r.startDelay)}
	r.known[s.ID] = p
	if len(s.Command) > 1 {
		p.code = 3
	}
	r.run(p)
	return nil
}

// run starts the timer for a program's remaining run time.
func (r *Runner) run(p *Program) {
	p.resumedAt = time.Now()
	p.timer = time.AfterFunc(p.remaining, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		p.end(runner.Exit{Code: p.code})
	})
}

func (p *Program) end(x runner.Exit) {
	if p.exit == nil {
		x.Ended = time.Now()
		p.exit = &x
		p.timer.Stop()
		close(p.ended)
	}
}

// Status implements local.Runner.
func (r *Runner) Status(id runner.ID) (runner.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p, err := r.find(id)
	st := runner.Status{ID: id, State: runner.Running}
	if p != nil && time.Now().Before(p.readyAt) {
		st.State = runner.Starting
	}
	return st, err
}

// Stop implements runner.Runner.
func (r *Runner) Stop(_ context.Context, id runner.ID, _ time.Duration, _ string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	p, err := r.find(id)
	if err == nil && p != nil {
		p.Stopped = true
		p.end(runner.Exit{Code: 143, Signal: "SIGTERM"})
	}
	return err
}

// Wait implements runner.Runner.
func (r *Runner) Wait(ctx context.Context, id runner.ID) (runner.Status, error) {
	r.mu.Lock()
	p, err := r.find(id)
	r.mu.Unlock()
	st := runner.Status{ID: id, State: runner.Exited}
	switch {
	case err != nil:
		return st, err
	case p == nil:
		st.Exit = &runner.Exit{LostReason: "it is not known"}
		return st, nil
	}
	select {
	case <-p.ended:
		st.Exit = p.exit
		return st, nil
	case <-ctx.Done():
		return st, ctx.Err()
	}
}

// List implements runner.Runner.
func (r *Runner) List(context.Context) (out []runner.Status, _ error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, p := range r.known {
		st := runner.Status{ID: id, State: runner.Running, Exit: p.exit}
		if p.exit != nil {
			st.State = runner.Exited
		}
		if !p.forgotten {
			out = append(out, st)
		}
	}
	return out, nil
}

// Forget implements runner.Runner. It keeps a tombstone, so that the ID cannot start again.
func (r *Runner) Forget(_ context.Context, id runner.ID) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.known[id]; p != nil {
		if p.exit == nil {
			return fmt.Errorf("%s runs", id)
		}
		p.forgotten = true
	}
	return nil
}

// running returns a program that has not ended. The caller holds the lock.
func (r *Runner) running(id runner.ID) (*Program, error) {
	p, err := r.find(id)
	if err == nil && (p == nil || p.exit != nil) {
		err = fmt.Errorf("%s does not run", id)
	}
	return p, err
}

// Suspend implements runner.Suspender.
func (r *Runner) Suspend(_ context.Context, id runner.ID) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	p, err := r.running(id)
	if err == nil && !p.Suspended {
		p.timer.Stop()
		p.Suspended = true
		p.remaining -= time.Since(p.resumedAt)
	}
	return err
}

// Resume implements runner.Suspender.
func (r *Runner) Resume(_ context.Context, id runner.ID, _, _ []string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	p, err := r.running(id)
	if err == nil && p.Suspended {
		p.Suspended = false
		r.run(p)
	}
	return err
}

// Logs implements runner.LogReader. Simulated programs have no output.
func (r *Runner) Logs(context.Context, runner.ID, runner.LogOptions) (runner.Log, error) {
	return nil, fs.ErrNotExist
}

// OutputFiles implements runner.LogReader. Simulated programs have no working directory.
func (r *Runner) OutputFiles(context.Context, runner.ID) (io.ReadCloser, error) {
	return nil, fs.ErrNotExist
}

// ValidateContainer implements site.Programs, and allows everything.
func (r *Runner) ValidateContainer(work.Container) error { return nil }
