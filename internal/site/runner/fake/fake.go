// Package fake is a runner of programs that are nothing but a state and an end: for servers and
// tests that want the clock to be all that takes time.
//
// A command is how long the program runs, such as 10s; a second word lets it fail with code 3.
// It ends at once when it is told to, and costs a timer.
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

// Runner implements all that package local needs of a runner.
type Runner struct {
	runner.Reacher // there is nobody inside to reach

	mu     sync.Mutex
	known  map[runner.ID]*Program
	broken error
	slow   time.Duration
}

// Program is what became of a program.
type Program struct {
	Suspended bool
	Stopped   bool

	exit      *runner.Exit
	ended     chan struct{}
	left      time.Duration // until it ends by itself, while it is suspended
	since     time.Time
	begins    time.Time
	timer     *time.Timer
	code      int // that it ends with by itself
	forgotten bool
}

// New makes a runner that has run nothing.
func New() *Runner { return &Runner{known: map[runner.ID]*Program{}} }

// Break lets every call fail that asks how a program is, or tells it something; nil mends it.
func (r *Runner) Break(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.broken = err
}

// Slow lets programs be starting for so long.
func (r *Runner) Slow(t time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.slow = t
}

// Program is what became of a program; the zero value: it was never started.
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
	return p, r.broken
}

// Start implements runner.Runner.
func (r *Runner) Start(_ context.Context, s runner.Spec) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.known[s.ID] != nil {
		return nil
	}
	lasts, err := time.ParseDuration(s.Command[0])
	if err != nil {
		return err
	}
	p := &Program{ended: make(chan struct{}), left: lasts, begins: time.Now().Add(r.slow)}
	r.known[s.ID] = p
	if len(s.Command) > 1 {
		p.code = 3
	}
	r.run(p)
	return nil
}

// run lets a program go on until it ends by itself.
func (r *Runner) run(p *Program) {
	p.since = time.Now()
	p.timer = time.AfterFunc(p.left, func() {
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

// Status is where a program stands.
func (r *Runner) Status(id runner.ID) (runner.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p, err := r.find(id)
	st := runner.Status{ID: id, State: runner.Running}
	if p != nil && time.Now().Before(p.begins) {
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
		st.Exit = &runner.Exit{Lost: "it is not known"}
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
	for id, p := range r.known { // order: a list has none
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

// Forget implements runner.Runner. That it ran is never forgotten.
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
		p.Suspended, p.left = true, p.left-time.Since(p.since)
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

// Logs implements runner.LogReader: such programs say nothing.
func (r *Runner) Logs(context.Context, runner.ID, runner.LogOptions) (runner.Log, error) {
	return nil, fs.ErrNotExist
}

// Wrote implements runner.LogReader: they have no folder either.
func (r *Runner) Wrote(context.Context, runner.ID) (io.ReadCloser, error) { return nil, fs.ErrNotExist }

// Refuses takes every task.
func (r *Runner) Refuses(work.Container) error { return nil }
