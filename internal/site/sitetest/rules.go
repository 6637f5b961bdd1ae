package sitetest

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func repeats(b *bench) {
	o := b.owner()
	carve, start := b.slices(work.Carve, o, 500), b.program(work.Start, o, b.Runs)
	b.done(carve, carve, start, start, start)
	b.stop(o)
}

// late tells again, after everything is over, what was told before.
func late(b *bench) {
	if b.Whole {
		lateWhole(b)
		return
	}
	o, other := b.owner(), b.owner()
	carve, start := b.slices(work.Carve, o, 500), b.program(work.Start, o, b.Runs)
	large, small := b.slices(work.Resize, o, 600), b.slices(work.Resize, o, 200)
	pause, on := b.program(work.Suspend, o, nil), b.program(work.Resume, o, nil)
	b.done(carve, start, large, small, pause, on)
	b.refuses(large, pause, start)
	b.expectRoom(other, 800) // The smaller size holds.
	b.stop(o)
	b.refuses(carve, start, large, small, on)
	b.expectSlices(o, false, "after they were freed")
}

// lateWhole does the same where slices have one size and programs are never suspended. That is refused, and harms nothing.
func lateWhole(b *bench) {
	o := b.owner()
	carve, start := b.slices(work.Carve, o, 0), b.program(work.Start, o, b.Runs)
	pause := b.program(work.Suspend, o, nil)
	b.done(carve, start)
	b.fails("it cannot be suspended", pause)
	b.refuses(start)
	b.stop(o)
	b.refuses(carve, start, pause)
	b.expectSlices(o, false, "after they were freed")
}

// endedFirst lets the word that ends a program overtake the one that starts it.
func endedFirst(b *bench) {
	o := b.owner()
	start := b.program(work.Start, o, b.Runs)
	b.done(b.slices(work.Carve, o, 500), b.program(work.Stop, o, nil))
	x := b.exit(o, 0)
	b.require(x.Lost != "", "a program that never started ended with %+v; wanted it lost", x)
	b.refuses(start)
	b.free(o)
}

func errorsKeep(b *bench) {
	o := b.launch(700, b.Runs)
	b.Break(true)
	b.fails("nobody can end it", b.program(work.Stop, o, nil))
	b.fails("its program may run", b.slices(work.Free, o, 0))
	b.fails("its place is taken", b.slices(work.Carve, b.owner(), 700))
	b.Break(false)
	b.expectNoExit("and runs")
	b.stop(o)
}

// taken lets a suspended program go on before its slices were freed.
func taken(b *bench) {
	o := b.launch(700, b.Runs)
	b.done(b.program(work.Suspend, o, nil))
	b.fails("nobody freed the place yet", b.slices(work.Carve, b.owner(), 700))
	b.done(b.program(work.Resume, o, nil))
	b.fails("its program runs again", b.slices(work.Free, o, 0))
	b.expectSlices(o, true, "while they are in use")
	b.stop(o)
	b.expectRoom(b.owner(), 700)
}

func away(b *bench) {
	o, host := b.launch(500, b.Runs), b.hosts[0].Name
	b.Mute(host, true)
	b.look() // This inventory may have been taken before the host fell silent.
	inv := b.look()
	answers := slices.ContainsFunc(inv.Hosts, func(h gpu.HostInfo) bool { return h.Name == host })
	b.require(!answers && slices.Contains(inv.Away, host), "host %s does not answer; that it does is said: %t, away are %v", host, answers, inv.Away)
	b.Mute(host, false)
	b.expectSlices(o, true, "when their host answers again")
	b.expectNoExit("and only its host did not answer")
	b.stop(o)
}

func partly(b *bench) {
	b.Part(true)
	defer b.Part(false)
	inv := b.look()
	b.require(inv.Part || len(inv.Hosts)+len(inv.Away) >= len(b.hosts), "of %d hosts %d are told, as if that were all", len(b.hosts), len(inv.Hosts))
}

// lost lets a program vanish while nobody watches, as before a server is started again.
func lost(b *bench) {
	o := b.launch(500, b.Runs)
	b.unwatch()
	b.Lose(o)
	b.watch()
	b.done(b.program(work.Watch, o, nil))
	x := b.exit(o, 0)
	b.require(x.Lost != "", "a program that vanished ended with %+v; wanted it lost", x)
	b.free(o)
}

// unkept lets a program start and end while the journal takes nothing. The server leads again, and
// knows only that it wanted the start. If that failed now, the task would run a second time.
func unkept(b *bench) {
	b.ears.deaf.Store(true)
	o := b.launch(500, b.Fails)
	b.exit(o, 0)
	b.unwatch()
	b.watch()
	b.done(b.program(work.Start, o, b.Runs))
	x := b.exit(o, 0)
	b.require(x.Code == 3, "it ended with %+v; wanted code 3, of its one run", x)
	b.free(o)
}

// identity suspends a program, and lets it go on on another host's slices, of a later epoch.
func identity(b *bench) {
	o := b.launch(500, b.Runs)
	later := o
	later.Epoch++
	b.done(b.program(work.Suspend, o, nil), b.slices(work.Free, o, 0), b.slices(work.Carve, later, 300))
	resume, stop := b.program(work.Resume, o, nil), b.program(work.Stop, o, nil)
	resume.On, stop.On = later, later
	b.done(resume)
	b.fails("the program uses it now", b.slices(work.Free, later, 0))
	b.done(stop)
	x := b.exit(o, 0)
	b.require(x.Lost == "", "it ended with %+v", x)
	b.free(later)
}

// several runs programs beside each other on one lease. They end with its slices at the latest.
func several(b *bench) {
	o := b.owner()
	one, two := b.program(work.Start, o, b.Fails), b.program(work.Start, o, b.Runs)
	one.Program, two.Program = 1, 2
	b.done(b.slices(work.Carve, o, 500))
	if !b.Whole { // Two cannot have one whole GPU at the same time.
		b.done(two)
	}
	b.done(one)
	x := b.exit(o, 1)
	b.require(x.Code == 3, "the first ended with %+v; wanted code 3", x)
	for _, x := range b.ears.heard() {
		b.require(x.what != "ended" || x.want.Program == 1, "the second ended with the first")
	}
	if b.Whole {
		b.done(two)
	}
	b.free(o)
	b.exit(o, 2)
}

// slow starts a program that takes its time, if it can. What is silent for 30 s is taken to hang.
func slow(b *bench) {
	if b.Slow != nil {
		b.Slow(40 * time.Second)
		defer b.Slow(0)
	}
	o := b.owner()
	start := b.program(work.Start, o, b.Runs)
	b.done(b.slices(work.Carve, o, 500))
	last := time.Now()
	b.done(start)
	for _, x := range b.ears.heard() {
		if x.want.Do == work.Start {
			b.require(x.at.Sub(last) <= 10*time.Second, "its start was silent for %s", x.at.Sub(last))
			last = x.at
		}
	}
	b.stop(o)
}
