// Package local is the site of one driver and one runner: the GPUs that the driver speaks for, and
// programs that run as processes or containers beside this one.
//
// What is wanted for one owner is done in the order in which it was wanted; owners do not wait for
// each other. Each costs a goroutine while something is done for it, and one while its program
// runs.
package local

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/activity"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Options of a Site. Zero values mean the defaults.
type Options struct {
	Every time.Duration // between looks at the GPUs; default 5 s
	Log   *slog.Logger
}

// Site implements site.Site.
type Site struct {
	site.Programs
	hands Hands
	o     Options

	mu  sync.Mutex
	now *watch // nil: nobody watches yet
}

// New makes a site.
func New(d driver.Driver, r Runner, o Options) *Site {
	o.Every = cmp.Or(o.Every, 5*time.Second)
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return &Site{Programs: r, hands: Hands{GPUs: d, Programs: r}, o: o}
}

// watch is one time of reporting. What is under way when it ends gets no answer: it is wanted
// again by whoever watches next.
type watch struct {
	*Site
	ctx context.Context //nolint:containedctx // of the one watch
	to  site.Reports
	wg  sync.WaitGroup

	activity *activity.Watcher

	mu     sync.Mutex
	lanes  map[work.Owner][]work.Want // what waits behind what is being done
	moves  map[work.Owner]move        // the suspend or resume that a lane is busy with
	awaits map[runner.ID]bool
	over   bool // nothing begins any more
}

// Watch implements site.Site.
func (s *Site) Watch(ctx context.Context, to site.Reports) (wait func()) {
	w := &watch{Site: s, ctx: ctx, to: to, lanes: map[work.Owner][]work.Want{}, moves: map[work.Owner]move{}, awaits: map[runner.ID]bool{}}
	w.activity = activity.NewWatcher(ctx, s.o.Log)
	s.hands.Anew()
	s.mu.Lock()
	s.now = w
	s.mu.Unlock()
	w.wg.Go(w.observe)
	w.wg.Go(w.list)
	return func() {
		<-ctx.Done()
		w.mu.Lock()
		w.over = true
		w.mu.Unlock()
		w.wg.Wait()
		w.activity.Wait()
	}
}

// Want implements site.Site.
func (s *Site) Want(x work.Want) error {
	s.mu.Lock()
	w := s.now
	s.mu.Unlock()
	if w == nil {
		return errors.New("nobody watches this site yet")
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := s.hands.Accept(x); err != nil || w.over {
		return err
	}
	if waiting, busy := w.lanes[x.Owner]; busy {
		w.lanes[x.Owner] = append(waiting, x)
		w.interruptMove(x.Owner)
		return nil
	}
	w.lanes[x.Owner] = nil
	w.wg.Go(func() { w.lane(x) })
	return nil
}

func (w *watch) lane(x work.Want) {
	for {
		w.do(x)
		w.mu.Lock()
		waiting := w.lanes[x.Owner]
		if len(waiting) == 0 {
			delete(w.lanes, x.Owner)
			w.mu.Unlock()
			return
		}
		x, w.lanes[x.Owner] = waiting[0], waiting[1:]
		w.mu.Unlock()
	}
}

func (w *watch) do(x work.Want) {
	if w.ctx.Err() != nil {
		return
	}
	if x.Do == work.Watch || x.Do == work.Resume || x.Do == work.Stop {
		w.await(x)
	}
	ctx, done := w.beginMove(x)
	devices, err := w.doWatched(ctx, x)
	done()
	switch {
	case w.ctx.Err() != nil:
	case err != nil:
		w.to.Failed(x, err)
	case x.Do == work.Start:
		w.wg.Go(func() { w.begins(x) }) // beside what is wanted next: it may be to end it
		w.await(x)
	default:
		w.to.Done(x, devices)
	}
}

// begins reports when a program that was started runs, and until then that it gets on.
func (w *watch) begins(x work.Want) {
	const often = 5 * time.Second
	pause, told := 5*time.Millisecond, time.Now()
	for {
		st, err := w.hands.Programs.Status(IDOf(x))
		if err != nil || st.State != runner.Starting {
			break
		}
		if time.Since(told) >= often {
			w.to.Progress(x, cmp.Or(st.Waits, "creating its container; the image may have to be pulled first"))
			told = time.Now()
		}
		select {
		case <-w.ctx.Done():
			return
		case <-time.After(pause):
		}
		pause = min(2*pause, time.Second)
	}
	w.to.Done(x, nil)
}

// await reports the end of a program, once however often it is asked to.
func (w *watch) await(x work.Want) {
	id := IDOf(x)
	w.watchActivity(x)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.awaits[id] {
		return
	}
	w.awaits[id] = true
	w.wg.Go(func() {
		st, err := w.hands.Programs.Wait(w.ctx, id)
		w.mu.Lock()
		delete(w.awaits, id)
		w.mu.Unlock()
		switch {
		case w.ctx.Err() != nil:
			return
		case err != nil:
			x.Do = work.Watch
			w.to.Failed(x, err)
			return
		}
		w.activity.Forget(id)
		w.hands.Ended(id)
		exit := w.hands.ExitOf(id, st)
		if e := st.Exit; e != nil && !e.Ended.IsZero() && time.Since(e.Ended) > time.Minute { // while no server ran
			exit.Ago = time.Since(e.Ended)
		}
		if w.to.Ended(x.Owner, x.Program, exit) != nil {
			return
		}
		if err := w.hands.Forget(w.ctx, id); err != nil {
			w.o.Log.Warn("cannot remove the state of an exited program", "program", id.String(), "err", err)
		}
	})
}

// observe looks at the GPUs again and again.
func (w *watch) observe() {
	tick := time.NewTicker(w.o.Every)
	defer tick.Stop()
	sampled := time.Now().Add(-w.o.Every)
	warned := map[warning]*raised{}
	for {
		inv, err := w.hands.GPUs.Observe(w.ctx)
		if w.ctx.Err() != nil {
			return
		}
		if err != nil {
			w.o.Log.Warn("cannot query the GPUs", "err", err)
		} else {
			w.to.Saw(inv)
		}
		samples, err := w.hands.GPUs.Usage(w.ctx)
		if err != nil && w.ctx.Err() == nil {
			w.o.Log.Warn("cannot measure GPU utilization", "err", err)
		}
		now := time.Now() // without samples, what was judged is not known any more after a while
		w.to.Used(w.warn(samples, warned), min(now.Sub(sampled), 2*w.o.Every))
		sampled = now
		select {
		case <-w.ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// listEvery is how often it is looked whether something runs that nobody owns.
const listEvery = time.Minute

// list tells what runs, again and again: it may be that a program of nobody could not be ended
// the last time.
func (w *watch) list() {
	for {
		seen, err := w.hands.Programs.List(w.ctx)
		if err != nil && w.ctx.Err() == nil {
			w.o.Log.Error("cannot list running programs; those of earlier leases may be left over", "err", err)
		}
		var owners []work.Owner
		for _, x := range seen {
			if x.ID.Program == 0 {
				owners = append(owners, OwnerOf(x.ID))
			} else if x.State != runner.Exited {
				w.hands.found(x.ID)
			}
		}
		if w.ctx.Err() == nil {
			w.to.Runs(owners)
		}
		select {
		case <-w.ctx.Done():
			return
		case <-time.After(listEvery):
		}
	}
}
