// Package local implements a site, the backend that executes the scheduler's requests (work.Command), on top of one GPU
// driver and one runner.
//
// Each request concerns an owner: one member of a task in one allocation. The requests of one owner are executed in
// order, and different owners proceed concurrently. An owner costs one goroutine while it has requests pending, and one
// while its program (its command) runs.
package local

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/accounts"
	"github.com/gpupool/gpupool/internal/site/activity"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Options of a Site. Zero values mean the defaults.
type Options struct {
	PollInterval time.Duration    // interval at which the GPUs are polled; default 5 s
	Accounts     *accounts.Policy // optional
	Log          *slog.Logger
}

// Site implements site.Site.
type Site struct {
	site.Programs
	executor Executor
	opts     Options

	current atomic.Pointer[watch] // nil before the first Watch
}

// New returns a site. Call Watch before EnqueueCommand.
func New(d driver.Driver, r Runner, o Options) *Site {
	o.PollInterval = cmp.Or(o.PollInterval, 5*time.Second)
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return &Site{Programs: r, executor: Executor{GPUs: d, Programs: r, Accounts: o.Accounts}, opts: o}
}

// watch is the state of one call of Site.Watch, during which the site executes requests and reports to the scheduler.
// Requests that are in flight when it ends get no result, and the next leader sends them again.
type watch struct {
	*Site
	ctx     context.Context
	began   time.Time
	reports site.Reports
	wg      sync.WaitGroup

	activity *activity.Watcher

	mu          sync.Mutex
	queues      map[work.Owner][]work.Command          // pending requests; an owner has an entry while its goroutine runs
	transitions map[work.Owner]context.CancelCauseFunc // the suspend or resume in progress for each owner
	exitWatched map[runner.ID]bool                     // programs for which watchExit has a goroutine
	closed      bool                                   // no new goroutine may start
}

// Watch implements site.Site.
func (s *Site) Watch(ctx context.Context, reports site.Reports) (wait func()) {
	w := &watch{
		Site:        s,
		ctx:         ctx,
		began:       time.Now(),
		reports:     reports,
		queues:      map[work.Owner][]work.Command{},
		transitions: map[work.Owner]context.CancelCauseFunc{},
		exitWatched: map[runner.ID]bool{},
	}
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

// EnqueueCommand implements site.Site. It queues a request, whose result is reported later. Once the watch has ended,
// requests are dropped.
func (s *Site) EnqueueCommand(req work.Command) error {
	w := s.current.Load()
	if w == nil {
		return errors.New("the site has not been started")
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := s.executor.Accept(req); err != nil || w.closed {
		return err
	}
	if waiting, busy := w.queues[req.Owner]; busy {
		w.queues[req.Owner] = append(waiting, req)
		w.interruptTransition(req.Owner) // A queued stop cancels a suspend or resume in progress.
		return nil
	}
	w.queues[req.Owner] = nil // The empty entry marks the owner as busy.
	w.wg.Go(func() { w.drainQueue(req) })
	return nil
}

// drainQueue executes req, and then the requests that are queued for the same owner.
func (w *watch) drainQueue(req work.Command) {
	for {
		w.execute(req)
		w.mu.Lock()
		waiting := w.queues[req.Owner]
		if len(waiting) == 0 {
			delete(w.queues, req.Owner)
			w.mu.Unlock()
			return
		}
		w.queues[req.Owner] = waiting[1:]
		req = waiting[0]
		w.mu.Unlock()
	}
}

// execute executes one request and reports its result.
func (w *watch) execute(req work.Command) {
	if w.ctx.Err() != nil {
		return
	}
	// An earlier server may have started the program, in which case nothing waits for its exit yet. The action
	// work.Watch asks for that wait, and is unrelated to Site.Watch.
	if req.Action == work.Watch || req.Action == work.Resume || req.Action == work.Stop {
		w.watchExit(req)
	}

	ctx, done := w.beginTransition(req)
	devices, err := w.executeTracked(ctx, req)
	done()
	switch {
	case w.ctx.Err() != nil: // The watch has ended, so nothing is reported.
	case err != nil:
		w.reports.Failed(req, err)
	case req.Action == work.Start:
		w.wg.Go(func() { w.awaitStart(req) }) // Do not block the queue: the next request may be a stop.
		w.watchExit(req)
	default:
		w.reports.Done(req, devices)
	}
}

// awaitStart reports progress until a program has left the starting state, and then reports the start as done.
func (w *watch) awaitStart(req work.Command) {
	const progressInterval = 5 * time.Second
	pauses := backoff.ExponentialBackOff{InitialInterval: 5 * time.Millisecond, Multiplier: 2, MaxInterval: time.Second}
	reportedAt := time.Now()
	for {
		st, err := w.executor.Programs.Status(IDOf(req))
		if err != nil || st.State != runner.Starting {
			break
		}
		if time.Since(reportedAt) >= progressInterval {
			status := "creating its container; the image may have to be pulled first"
			if req.Spec != nil && req.Spec.Image == "" {
				status = "preparing its start; its log says what it waits for"
			}
			w.reports.Progress(req, cmp.Or(st.WaitReason, status))
			reportedAt = time.Now()
		}
		select {
		case <-w.ctx.Done():
			return
		case <-time.After(pauses.NextBackOff()):
		}
	}
	w.reports.Done(req, nil)
}

// watchExit reports a program's exit in the background. Repeated calls share one goroutine.
func (w *watch) watchExit(req work.Command) {
	id := IDOf(req)
	w.watchActivity(req)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.exitWatched[id] {
		return
	}
	w.exitWatched[id] = true
	w.wg.Go(func() {
		st, err := w.executor.Programs.Wait(w.ctx, id)
		w.mu.Lock()
		delete(w.exitWatched, id)
		w.mu.Unlock()
		switch {
		case w.ctx.Err() != nil:
			return
		case err != nil:
			req.Action = work.Watch // It is the wait that failed, not the original request.
			w.reports.Failed(req, err)
			return
		}

		w.activity.Forget(id)
		w.executor.MarkExited(id)
		exit := w.executor.ExitOf(id, st)
		if e := st.Exit; e != nil && !e.Ended.IsZero() && w.hasMissed(e.Ended) {
			exit.ReportDelay = time.Since(e.Ended)
		}
		// If the exit cannot be stored, keep the program's state, so that it can be reported again.
		if w.reports.Ended(req.Owner, exit) != nil {
			return
		}
		if err := w.executor.Forget(w.ctx, id); err != nil {
			w.opts.Log.Warn("cannot remove the state of an exited program", "program", id.String(), "err", err)
		}
	})
}

// hasMissed reports whether a program exited while no server was watching. A shorter delay than a minute may be only the
// difference between a node's clock and ours. An exit lies in the future if the clock was set back after it.
func (w *watch) hasMissed(exit time.Time) bool {
	return exit.Before(w.began) || time.Since(exit).Abs() > time.Minute
}

// pollGPUs periodically reports the inventory and the utilization.
func (w *watch) pollGPUs() {
	tick := time.Tick(w.opts.PollInterval)
	lastSampledAt := time.Now().Add(-w.opts.PollInterval)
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
		now := time.Now() // Report even without samples, so that unmeasured tasks stop counting as idle.
		// warn notifies the tasks that misuse a GPU, and returns the samples of allocated GPUs.
		w.reports.ReportUsage(w.warn(samples, warned), min(now.Sub(lastSampledAt), 2*w.opts.PollInterval))
		lastSampledAt = now
		select {
		case <-w.ctx.Done():
			return
		case <-tick:
		}
	}
}

// listInterval is how often the site checks for orphaned programs.
const listInterval = time.Minute

// pollPrograms reports the known programs. It repeats, because an attempt to stop an orphan may have failed.
func (w *watch) pollPrograms() {
	for {
		statuses, err := w.executor.Programs.List(w.ctx)
		if err != nil && w.ctx.Err() == nil {
			w.opts.Log.Error("cannot list running programs; those of earlier leases may be left over", "err", err)
		}
		var owners []work.Owner
		for _, x := range statuses {
			owners = append(owners, OwnerOf(x.ID))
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
