package sitetest

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func repeats(b *bench) error {
	o := b.owner()
	carve, start := b.slices(work.Carve, o, 500), b.program(work.Start, o, b.Runs)
	return errors.Join(b.done(carve, carve, start, start, start), b.stops(o))
}

// late tells again, after everything is over, what was told before.
func late(b *bench) error {
	if b.Whole {
		return lateWhole(b)
	}
	o, other := b.owner(), b.owner()
	carve, start := b.slices(work.Carve, o, 500), b.program(work.Start, o, b.Runs)
	large, small := b.slices(work.Resize, o, 600), b.slices(work.Resize, o, 200)
	pause, on := b.program(work.Suspend, o, nil), b.program(work.Resume, o, nil)
	if err := errors.Join(b.done(carve, start, large, small, pause, on), b.refuses(large, pause, start)); err != nil {
		return err
	}
	if err := b.done(b.slices(work.Carve, other, 800), b.slices(work.Free, other, 0)); err != nil {
		return fmt.Errorf("the smaller size does not hold: %w", err)
	}
	if err := errors.Join(b.stops(o), b.refuses(carve, start, large, small, on)); err != nil {
		return err
	}
	return b.stands(o, false, "after they were freed")
}

// lateWhole does the same where slices have one size and programs are never suspended. That is refused, and harms nothing.
func lateWhole(b *bench) error {
	o := b.owner()
	carve, start := b.slices(work.Carve, o, 0), b.program(work.Start, o, b.Runs)
	pause := b.program(work.Suspend, o, nil)
	err := errors.Join(b.done(carve, start), b.fails("it cannot be suspended", pause), b.refuses(start), b.stops(o), b.refuses(carve, start, pause))
	if err != nil {
		return err
	}
	return b.stands(o, false, "after they were freed")
}

// endedFirst lets the word that ends a program overtake the one that starts it.
func endedFirst(b *bench) error {
	o := b.owner()
	start := b.program(work.Start, o, b.Runs)
	if err := b.done(b.slices(work.Carve, o, 500), b.program(work.Stop, o, nil)); err != nil {
		return err
	}
	if x, err := b.ends(o, 0); err != nil || x.Lost == "" {
		return fmt.Errorf("a program that never started ended with %+v, %w; wanted it lost", x, err)
	}
	return errors.Join(b.refuses(start), b.done(b.slices(work.Free, o, 0)))
}

func errorsKeep(b *bench) error {
	o := b.owner()
	if err := b.done(b.slices(work.Carve, o, 700), b.program(work.Start, o, b.Runs)); err != nil {
		return err
	}
	b.Break(true)
	from := b.ears.count()
	err := errors.Join(b.fails("nobody can end it", b.program(work.Stop, o, nil)), b.fails("its program may run", b.slices(work.Free, o, 0)),
		b.fails("its place is taken", b.slices(work.Carve, b.owner(), 700)))
	b.Break(false)
	for _, x := range b.ears.since(from) {
		if x.what == "ended" {
			err = errors.Join(err, fmt.Errorf("%s is said to have ended, and runs", x.want.Owner))
		}
	}
	return errors.Join(err, b.stops(o))
}

// taken lets a suspended program go on before its slices were freed.
func taken(b *bench) error {
	o, next := b.owner(), b.owner()
	err := b.done(b.slices(work.Carve, o, 700), b.program(work.Start, o, b.Runs), b.program(work.Suspend, o, nil))
	if err == nil {
		err = b.fails("nobody freed the place yet", b.slices(work.Carve, next, 700))
	}
	if err == nil {
		err = b.done(b.program(work.Resume, o, nil))
	}
	if err == nil {
		err = b.fails("its program runs again", b.slices(work.Free, o, 0))
	}
	if err != nil {
		return err
	}
	if err := b.stands(o, true, "while they are in use"); err != nil {
		return err
	}
	last := b.owner()
	return errors.Join(b.stops(o), b.done(b.slices(work.Carve, last, 700), b.slices(work.Free, last, 0)))
}

func away(b *bench) error {
	o, host := b.owner(), b.hosts[0].Name
	if err := b.done(b.slices(work.Carve, o, 500), b.program(work.Start, o, b.Runs)); err != nil {
		return err
	}
	from := b.ears.count()
	b.Mute(host, true)
	if _, err := b.look(); err != nil { // This inventory may have been taken before the host fell silent.
		return err
	}
	inv, err := b.look()
	if answers := slices.ContainsFunc(inv.Hosts, func(h gpu.HostInfo) bool { return h.Name == host }); err != nil || answers || !slices.Contains(inv.Away, host) {
		return fmt.Errorf("host %s does not answer; that it does is said: %t, away are %v, %w", host, answers, inv.Away, err)
	}
	b.Mute(host, false)
	if err := b.stands(o, true, "when their host answers again"); err != nil {
		return err
	}
	for _, x := range b.ears.since(from) {
		if x.what == "ended" {
			return fmt.Errorf("%s is said to have ended, and only its host did not answer", x.want.Owner)
		}
	}
	return b.stops(o)
}

func partly(b *bench) error {
	b.Part(true)
	defer b.Part(false)
	inv, err := b.look()
	if err != nil || len(inv.Hosts)+len(inv.Away) < len(b.hosts) && !inv.Part {
		return fmt.Errorf("of %d hosts %d are told, as if that were all, %w", len(b.hosts), len(inv.Hosts), err)
	}
	return nil
}

// lost lets a program vanish while nobody watches, as before a server is started again.
func lost(b *bench) error {
	o := b.owner()
	if err := b.done(b.slices(work.Carve, o, 500), b.program(work.Start, o, b.Runs)); err != nil {
		return err
	}
	b.stop()
	b.Lose(o)
	b.watch()
	if err := b.done(b.program(work.Watch, o, nil)); err != nil {
		return err
	}
	if x, err := b.ends(o, 0); err != nil || x.Lost == "" {
		return fmt.Errorf("a program that vanished ended with %+v, %w; wanted it lost", x, err)
	}
	return b.done(b.slices(work.Free, o, 0))
}

// unkept lets a program start and end while the journal takes nothing. The server leads again, and
// knows only that it wanted the start. If that failed now, the task would run a second time.
func unkept(b *bench) error {
	o := b.owner()
	b.ears.deaf.Store(true)
	if err := b.done(b.slices(work.Carve, o, 500), b.program(work.Start, o, b.Fails)); err != nil {
		return err
	}
	if _, err := b.ends(o, 0); err != nil {
		return err
	}
	b.stop()
	b.watch()
	if err := b.done(b.program(work.Start, o, b.Runs)); err != nil {
		return err
	}
	if x, err := b.ends(o, 0); err != nil || x.Code != 3 {
		return fmt.Errorf("it ended with %+v, %w; wanted code 3, of its one run", x, err)
	}
	return b.done(b.slices(work.Free, o, 0))
}

// identity suspends a program, and lets it go on on another host's slices, of a later epoch.
func identity(b *bench) error {
	o := b.owner()
	later := o
	later.Epoch++
	on := b.program(work.Resume, o, nil)
	on.On = later
	if err := b.done(b.slices(work.Carve, o, 500), b.program(work.Start, o, b.Runs), b.program(work.Suspend, o, nil),
		b.slices(work.Free, o, 0), b.slices(work.Carve, later, 300)); err != nil {
		return err
	}
	b.revision++
	on.Revision = b.revision
	stop := b.program(work.Stop, o, nil)
	stop.On = later
	if err := errors.Join(b.done(on), b.fails("the program uses it now", b.slices(work.Free, later, 0)), b.done(stop)); err != nil {
		return err
	}
	if x, err := b.ends(o, 0); err != nil || x.Lost != "" {
		return fmt.Errorf("it ended with %+v, %w", x, err)
	}
	return b.done(b.slices(work.Free, later, 0))
}

// several runs programs beside each other on one lease. They end with its slices at the latest.
func several(b *bench) error {
	o := b.owner()
	one, two := b.program(work.Start, o, b.Fails), b.program(work.Start, o, b.Runs)
	one.Program, two.Program = 1, 2
	first, then := []work.Want{b.slices(work.Carve, o, 500), two, one}, []work.Want(nil)
	if b.Whole { // Two cannot have one GPU at the same time.
		first, then = []work.Want{first[0], one}, []work.Want{two}
	}
	if err := b.done(first...); err != nil {
		return err
	}
	if x, err := b.ends(o, 1); err != nil || x.Code != 3 {
		return fmt.Errorf("the first ended with %+v, %w; wanted code 3", x, err)
	}
	if !b.Whole && slices.ContainsFunc(b.ears.since(0), func(x said) bool { return x.what == "ended" && x.want.Program != 1 }) {
		return errors.New("the second ended with the first")
	}
	if err := b.done(append(then, b.slices(work.Free, o, 0))...); err != nil {
		return err
	}
	_, err := b.ends(o, 2)
	return err
}

// slow starts a program that takes its time, if it can. What is silent for 30 s is taken to hang.
func slow(b *bench) error {
	if b.Slow != nil {
		b.Slow(40 * time.Second)
		defer b.Slow(0)
	}
	o := b.owner()
	start := b.program(work.Start, o, b.Runs)
	if err := b.done(b.slices(work.Carve, o, 500)); err != nil {
		return err
	}
	from, last := b.ears.count(), time.Now()
	if err := b.done(start); err != nil {
		return err
	}
	for _, x := range b.ears.since(from) {
		if x.want.Do != work.Start {
			continue
		}
		if silent := x.at.Sub(last); silent > 10*time.Second {
			return fmt.Errorf("its start was silent for %s", silent)
		}
		last = x.at
	}
	return b.stops(o)
}
