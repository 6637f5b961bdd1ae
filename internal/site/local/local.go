// Package local implements a site on top of one GPU driver and one runner.
//
// The requests of one owner are executed in order, and different owners proceed concurrently. An owner costs one
// goroutine while it has requests pending, and one while its program runs.
package local

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/activity"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Options of a Site. Zero values mean the defaults.
type Options struct {
	PollInterval time.Duration // interval at which the GPUs are polled; default 5 s
	Log          *slog.Logger
}

// Site implements site.Site.
type Site struct {
	site.Programs
	executor Executor
	opts     Options

	current atomic.Pointer[watch] // nil before the first Watch
}

// New returns a site. Call Watch before Want.
func New(d driver.Driver, r Runner, o Options) *Site {
	o.PollInterval = cmp.Or(o.PollInterval, 5*time.Second)
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return &Site{Programs: r, executor: Executor{GPUs: d, Programs: r}, opts: o}
}

// watch is the state of one call of Watch. Requests that are in flight when it ends get no result, and the next
// leader sends them again.
type watch struct {
	*Site
	ctx     context.Context
	reports site.Reports
	wg      sync.WaitGroup

	activity *activity.Watcher

	mu          sync.Mutex
	queues      map[work.Owner][]work.Want // pending requests; an owner has an entry while its goroutine runs
	transitions map[work.Owner]transition  // the suspend or resume in progress for each owner
	awaited     map[runner.ID]bool
	closed      bool // no new goroutine may start
}

// Watch implements site.Site.
func (s *Site) Watch(ctx context.Context, to site.Reports) (wait func()) {
	w := &watch{Site: s, ctx: ctx, reports: to, queues: map[work.Owner][]work.Want{}, transitions: map[work.Owner]transition{}, awaited: map[runner.ID]bool{}}
	w.activity = activity.NewWatcher(ctx, s.opts.Log)
	s.executor.Reset()
	s.current.Store(w)
	w.wg.Go(w.pollGPUs)
	w.wg.Go(w.pollPrograms)
	return func() {
		<-ctx.Done()
		w.mu.Lock()
		w.closed = true
		w.mu.Unlock()
		w.wg.Wait()
		w.activity.Wait()
	}
}

// Want implements site.Site.
func (s *Site) Want(x work.Want) error {
	w := s.current.Load()
	if w == nil {
		return errors.New("the site has not been started")
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := s.executor.Accept(x); err != nil || w.closed {
		return err
	}
	if waiting, busy := w.queues[x.Owner]; busy {
		w.queues[x.Owner] = append(waiting, x)
		w.interruptTransition(x.Owner)
		return nil
	}
	w.queues[x.Owner] = nil
	w.wg.Go(func() { w.drainQueue(x) })
	return nil
}

// drainQueue executes x, and then the requests that are queued for the same owner.
func (w *watch) drainQueue(x work.Want) {
	for {
		w.execute(x)
		w.mu.Lock()
		waiting := w.queues[x.Owner]
		if len(waiting) == 0 {
			delete(w.queues, x.Owner)
			w.mu.Unlock()
			return
		}
		w.queues[x.Owner] = waiting[1:]
		x = waiting[0]
		w.mu.Unlock()
	}
}

func (w *watch) execute(x work.Want) {
	if w.ctx.Err() != nil {
		return
	}
	if x.Do == work.Watch || x.Do == work.Resume || x.Do == work.Stop {
		w.awaitExit(x)
	}
	ctx, done := w.beginTransition(x)
	devices, err := w.executeTracked(ctx, x)
	done()
	switch {
	case w.ctx.Err() != nil:
	case err != nil:
		w.reports.Failed(x, err)
	case x.Do == work.Start:
		w.wg.Go(func() { w.awaitStart(x) }) // Do not block the queue: the next request may be a stop.
		w.awaitExit(x)
	default:
		w.reports.Done(x, devices)
	}
}

// awaitStart reports progress until a program has left the starting state, and then reports the start as done.
func (w *watch) awaitStart(x work.Want) {
	const progressInterval = 5 * time.Second
	pause := 5 * time.Millisecond
	reportedAt := time.Now()
	for {
		st, err := w.executor.Programs.Status(IDOf(x))
		if err != nil || st.State != runner.Starting {
			break
		}
		if time.Since(reportedAt) >= progressInterval {
			w.reports.Progress(x, cmp.Or(st.WaitReason, "creating its container; the image may have to be pulled first"))
			reportedAt = time.Now()
		}
		select {
		case <-w.ctx.Done():
			return
		case <-time.After(pause):
		}
		pause = min(2*pause, time.Second)
	}
	w.reports.Done(x, nil)
}

// awaitExit reports a program's exit in the background. Repeated calls share one goroutine.
func (w *watch) awaitExit(x work.Want) {
	id := IDOf(x)
	w.watchActivity(x)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.awaited[id] {
		return
	}
	w.awaited[id] = true
	w.wg.Go(func() {
		st, err := w.executor.Programs.Wait(w.ctx, id)
		w.mu.Lock()
		delete(w.awaited, id)
		w.mu.Unlock()
		switch {
		case w.ctx.Err() != nil:
			return
		case err != nil:
			x.Do = work.Watch
			w.reports.Failed(x, err)
			return
		}
		w.activity.Forget(id)
		w.executor.MarkExited(id)
		exit := w.executor.ExitOf(id, st)
		if e := st.Exit; e != nil && !e.Ended.IsZero() && time.Since(e.Ended) > time.Minute { // It exited while no server was running.
			exit.Ago = time.Since(e.Ended)
		}
		if w.reports.Ended(x.Owner, x.Program, exit) != nil {
			return
		}
		if err := w.executor.Forget(w.ctx, id); err != nil {
			w.opts.Log.Warn("cannot remove the state of an exited program", "program", id.String(), "err", err)
		}
	})
}

// pollGPUs periodically reports the inventory and the utilization.
func (w *watch) pollGPUs() {
	tick := time.NewTicker(w.opts.PollInterval)
	defer tick.Stop()
	sampled := time.Now().Add(-w.opts.PollInterval)
	warned := map[warning]*warningState{}
	for {
		inv, err := w.executor.GPUs.Observe(w.ctx)
		if w.ctx.Err() != nil {
			return
		}
		if err != nil {
			w.opts.Log.Warn("cannot query the GPUs", "err", err)
		} else {
			w.reports.ReportInventory(inv)
		}
		samples, err := w.executor.GPUs.Usage(w.ctx)
		if err != nil && w.ctx.Err() == nil {
			w.opts.Log.Warn("cannot measure GPU utilization", "err", err)
		}
		now := time.Now() // Report even without samples, so that stale idle verdicts expire.
		w.reports.ReportUsage(w.warn(samples, warned), min(now.Sub(sampled), 2*w.opts.PollInterval))
		sampled = now
		select {
		case <-w.ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// listInterval is how often the site checks for orphaned programs.
const listInterval = time.Minute

// pollPrograms reports the known programs. It repeats, because an attempt to stop an orphan may have failed.
func (w *watch) pollPrograms() {
	for {
		seen, err := w.executor.Programs.List(w.ctx)
		if err != nil && w.ctx.Err() == nil {
			w.opts.Log.Error("cannot list running programs; those of earlier leases may be left over", "err", err)
		}
		var owners []work.Owner
		for _, x := range seen {
			if x.ID.Program == 0 {
				owners = append(owners, OwnerOf(x.ID))
			} else if x.State != runner.Exited {
				w.executor.adoptAuxiliary(x.ID)
			}
		}
		if w.ctx.Err() == nil {
			w.reports.ReportPrograms(owners)
		}
		select {
		case <-w.ctx.Done():
			return
		case <-time.After(listInterval):
		}
	}
}
