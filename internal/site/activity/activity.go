// Package activity finds out whether a program with idle GPUs is in use, and whether anything waits for a parked one.
//
// It is not in the path of any request. The kernel accepts connections and queues data for a frozen process, and this
// package reads the kernel's counters. A request wakes the program, unless it is a poll: then only the process that it
// is for is thawed, answers without the GPUs, and is frozen again. So a mistake in telling the two apart costs a wake or
// a short delay, never an answer. DESIGN.md has the rules and their reasons.
//
// A look costs one list of the sockets of each network namespace, and a few reads for each process. There is one a
// second while a task that could be parked has idle GPUs, five while one is parked, and otherwise none.
package activity

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
)

const (
	runningEvery = time.Second
	parkedEvery  = 200 * time.Millisecond
	repeatEvery  = 5 * time.Second // between reports that something still waits
)

// Target is a program to watch.
type Target struct {
	// Locate returns the parent of all its processes, and a file for the watcher's use. The parent is 0 if the program
	// does not run yet, and negative if it does not run on this machine.
	Locate func() (root int, file string)
	// MayPark reports whether its GPUs are idle and it could be parked for that.
	MayPark func() bool
	// Active reports use. If the program is parked, waiting names what waits for it.
	Active func(waiting string)
}

// Watcher watches the programs of one machine.
type Watcher struct {
	ctx context.Context //nolint:containedctx // of its goroutines
	log *slog.Logger
	wg  sync.WaitGroup

	mu       sync.Mutex
	programs map[runner.ID]*program
	looking  bool
}

// NewWatcher returns a watcher that works until ctx ends.
func NewWatcher(ctx context.Context, log *slog.Logger) *Watcher {
	return &Watcher{ctx: ctx, log: log, programs: map[runner.ID]*program{}}
}

// Wait returns once the watcher's context has ended and every thawed process is frozen again.
func (w *Watcher) Wait() { w.wg.Wait() }

// Add watches a program, unless it is watched already. halted says that an earlier server may have parked it.
func (w *Watcher) Add(id runner.ID, t Target, halted bool) {
	if w.find(id) != nil {
		return
	}
	p := &program{Target: t}
	if halted && p.locate() {
		p.restore(w.ctx, time.Now())
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.programs[id] = p
	if !w.looking {
		w.looking = true
		w.wg.Go(w.run)
	}
}

// Release stops watching a program. When it returns, the watcher signals none of its processes any more.
func (w *Watcher) Release(id runner.ID) {
	w.hold(id, func(*program) {})
	w.Forget(id)
}

// Forget stops watching a program that has ended.
func (w *Watcher) Forget(id runner.ID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.programs, id)
}

func (w *Watcher) find(id runner.ID) *program {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.programs[id]
}

// hold interrupts the answering of polls, and calls f while no look is taken. f gets nil for an unknown program.
func (w *Watcher) hold(id runner.ID, f func(*program)) {
	p := w.find(id)
	if p == nil {
		f(nil)
		return
	}
	p.moving.Store(true)
	p.mu.Lock()
	defer p.mu.Unlock()
	f(p)
}

// Suspend calls suspend, and watches the program as a parked one if that succeeds.
func (w *Watcher) Suspend(id runner.ID, suspend func() error) (err error) {
	w.hold(id, func(p *program) {
		if p == nil {
			err = suspend()
			return
		}
		defer p.moving.Store(false)
		if p.parkedAt.IsZero() && p.locate() && p.scan() && p.inUse(time.Now(), w.sockets(snapshot{}, p)) {
			p.Active("") // The engine did not know of this when it decided.
		}
		err = suspend()
		switch {
		case err != nil:
			p.resumed()
		case p.parkedAt.IsZero() && p.locate() && p.scan():
			w.parked(p)
		}
	})
	return err
}

func (w *Watcher) parked(p *program) {
	p.parkedAt = time.Now()
	if !p.looked.IsZero() {
		p.polls.postpone(p.parkedAt.Sub(p.looked))
	}
	p.newInput(w.sockets(snapshot{}, p)) // A program need not read its input, so only more of it counts.
	if err := p.save(); err != nil {
		w.log.Warn("cannot store the polls of a parked task; after a restart they wake it once", "err", err)
	}
}

// Resume calls resume, and watches the program as a running one if that succeeds.
func (w *Watcher) Resume(id runner.ID, resume func() error) (err error) {
	w.hold(id, func(p *program) {
		err = resume()
		if p == nil {
			return
		}
		defer p.moving.Store(false)
		if err == nil {
			p.resumed()
		}
	})
	return err
}

// run looks at the programs until none is left.
func (w *Watcher) run() {
	tick := time.NewTicker(parkedEvery)
	defer tick.Stop()
	for n := 1; ; n++ {
		select {
		case <-w.ctx.Done():
			return
		case <-tick.C:
		}
		w.mu.Lock()
		maps.DeleteFunc(w.programs, func(_ runner.ID, p *program) bool { return p.remote.Load() })
		all := slices.Collect(maps.Values(w.programs))
		w.looking = len(all) > 0
		w.mu.Unlock()
		if len(all) == 0 {
			return
		}
		seen := snapshot{}
		for _, p := range all {
			if p.mu.TryLock() {
				w.look(p, seen, n%int(runningEvery/parkedEvery) == 0)
			}
		}
	}
}

// look takes one look at a program, whose lock it releases. Running ones are looked at only if they are due.
func (w *Watcher) look(p *program, seen snapshot, due bool) {
	var polled []int
	switch {
	case p.moving.Load():
	case p.parkedAt.IsZero():
		if due {
			w.lookAtRunning(p, seen)
		}
	case p.waiting == "" && len(p.pids) > 0:
		polled = p.arrivals(time.Now(), w.sockets(seen, p))
	}
	finish := func() {
		defer p.mu.Unlock()
		if p.waiting != "" && time.Since(p.reported) >= repeatEvery {
			p.reported = time.Now()
			p.Active(p.waiting)
		}
	}
	if len(polled) == 0 || p.waiting != "" {
		finish()
		return
	}
	w.wg.Go(func() {
		p.answerPolls(w.ctx, polled)
		finish()
	})
}

func (w *Watcher) lookAtRunning(p *program, seen snapshot) {
	switch {
	case !p.locate():
	case !p.MayPark():
		p.forget()
	case p.scan() && p.inUse(time.Now(), w.sockets(seen, p)):
		p.Active("")
	}
}

// snapshot shares the sockets of each network namespace between the programs of one look.
type snapshot map[snapshotKey]*sockets

type snapshotKey struct {
	network string
	parked  bool
}

// sockets returns those in the network of a program. There are none if they cannot be read. It reads them again if the
// program was looked at since, because its counters must not go backwards.
func (w *Watcher) sockets(seen snapshot, p *program) *sockets {
	key := snapshotKey{proc.Network(p.root), !p.parkedAt.IsZero()}
	if s := seen[key]; s != nil && s.at.After(p.looked) {
		return s
	}
	s, err := readSockets(p.root, key.parked)
	if err != nil {
		if !p.failed && key.network != "" {
			w.log.Warn("cannot watch the ports of a task; requests will not wake it when it is parked", "pid", p.root, "err", err)
		}
		p.failed = true
		return &sockets{}
	}
	seen[key] = s
	return s
}
