// Package sitetest is the conformance suite that every site passes.
//
// It makes a few slices and runs a few programs, in real time or in a synctest bubble; its own cost
// does not matter.
package sitetest

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Place is a site with two hosts, each with a GPU that is not cut, and what lets it misbehave. A
// nil function is something that cannot be done to it.
type Place struct {
	Site  site.Site
	Runs  []string // command of a program that runs until it is told to end
	Fails []string // and of one that fails at once, with code 3
	Whole bool     // GPUs are given out whole, and programs are never suspended: less is refused

	Break func(on bool)              // programs can neither be asked after nor ended
	Lose  func(o work.Owner)         // a program vanishes, and what was known of it
	Mute  func(host string, on bool) // a host does not answer
	Part  func(on bool)              // only a part of what is there can be seen
	Slow  func(t time.Duration)      // starts take so long
}

// Check is one rule of the port. It returns an error where a site breaks it, so that a site with
// a planted fault can be shown to be caught.
type Check struct {
	Name string
	Can  func(Place) bool // whether the site can be tried
	Run  func(ctx context.Context, p Place) error
}

// Checks lists the rules.
func Checks() []Check {
	always := func(Place) bool { return true }
	suspends := func(p Place) bool { return !p.Whole }
	return []Check{
		{"what is told twice is done once", always, onBench(repeats)},
		{"a late word brings nothing back", always, onBench(late)},
		{"a program that was told to end never starts", always, onBench(endedFirst)},
		{"an error frees nothing on which something may run", func(p Place) bool { return p.Break != nil }, onBench(errorsKeep)},
		{"slices are taken until they are reported free", suspends, onBench(taken)},
		{"a host that does not answer keeps its work", func(p Place) bool { return p.Mute != nil }, onBench(away)},
		{"what a list lacks that is not whole is not gone", func(p Place) bool { return p.Part != nil }, onBench(partly)},
		{"a program that was seen and is missing is lost", func(p Place) bool { return p.Lose != nil }, onBench(lost)},
		{"an end that was not kept is told again", always, onBench(unkept)},
		{"a program keeps its identity when its slices change", suspends, onBench(identity)},
		{"programs come and go on one lease", always, onBench(several)},
		{"a slow start is not silent", always, onBench(slow)},
	}
}

// Run checks a site. in lets a check run, perhaps in a bubble of its own; open returns a place
// that is empty.
func Run(t *testing.T, in func(*testing.T, func(*testing.T)), open func(*testing.T) Place) {
	for _, c := range Checks() {
		t.Run(c.Name, func(t *testing.T) {
			in(t, func(t *testing.T) {
				p := open(t)
				if !c.Can(p) {
					t.Skip("this cannot be done to it")
				}
				if err := c.Run(t.Context(), p); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// patience bounds a check that hangs; no result depends on it.
const patience = time.Minute

// bench is a site that is watched. Its methods end the check at the first broken rule, as t.Fatal would.
type bench struct {
	Place
	ctx      context.Context //nolint:containedctx // of the one check that it serves
	unwatch  func()
	ears     *ears
	hosts    []gpu.HostInfo
	revision uint64
	next     work.TaskID
}

// violation is the panic with which a bench ends its check.
type violation struct{ error }

// onBench turns a check into a function that returns its violation.
func onBench(check func(*bench)) func(context.Context, Place) error {
	return func(ctx context.Context, p Place) (err error) {
		b := &bench{Place: p, ctx: ctx}
		b.watch()
		defer func() {
			r := recover()
			if v, broken := r.(violation); broken {
				err = v.error
			} else if r != nil {
				panic(r)
			}
			b.unwatch()
		}()
		inv := b.look()
		b.require(len(inv.Hosts) >= 2 && len(inv.Hosts[1].GPUs) > 0 && len(inv.Parts) == 0, "expected two empty hosts with a GPU each, got %+v", inv)
		b.hosts = inv.Hosts
		check(b)
		return nil
	}
}

func (b *bench) require(ok bool, format string, args ...any) {
	if !ok {
		panic(violation{fmt.Errorf(format, args...)})
	}
}

// watch begins to watch, as a server does that was started.
func (b *bench) watch() {
	ctx, stop := context.WithCancel(b.ctx)
	b.ears = &ears{news: make(chan struct{})}
	wait := b.Site.Watch(ctx, b.ears)
	b.unwatch = func() {
		stop()
		wait()
	}
}

func (b *bench) owner() work.Owner {
	b.next++
	return work.Owner{Task: b.next, Epoch: 1}
}

// slices is about a share of the first host's first GPU, or all of it where there are no shares.
func (b *bench) slices(do work.Do, o work.Owner, milli int) work.Want {
	b.revision++
	h, slice := b.hosts[0], work.Slice{Mode: gpu.ModeShared, Milli: milli, Share: &work.Share{Milli: milli, MemMiB: 1000}}
	if b.Whole {
		slice = work.Slice{Mode: gpu.ModeWhole, Milli: 1000}
	}
	return work.Want{Do: do, Revision: b.revision, Site: h.Driver, Host: h.Name, Owner: o, Tenant: "a", GPUIDs: []string{h.GPUs[0].ID},
		Slices: []work.Slice{slice}}
}

// program is about a program on an owner's slices, which were made on the first host.
func (b *bench) program(do work.Do, o work.Owner, command []string) work.Want {
	w := b.slices(do, o, 500)
	w.On, w.Devices, w.Spec = o, []string{b.hosts[0].GPUs[0].ID}, &work.Spec{Tenant: "a", Pool: "p", Command: command}
	return w
}

// done tells the site something, and wants it done.
func (b *bench) done(all ...work.Want) {
	for _, w := range all {
		x := b.answer(w)
		b.require(x.what == "done", "%s %s: wanted it done, and it is %q: %v", w.Do, w.Owner, x.what, x.err)
	}
}

// fails tells the site something that it must not do.
func (b *bench) fails(why string, w work.Want) {
	x := b.answer(w)
	b.require(x.what == "failed", "%s %s was %s; wanted it to fail, as %s", w.Do, w.Owner, x.what, why)
}

// refuses tells the site something late.
func (b *bench) refuses(all ...work.Want) {
	for _, w := range all {
		b.require(b.Site.Want(w) != nil, "%s %s of revision %d was taken in, after newer words", w.Do, w.Owner, w.Revision)
	}
}

func (b *bench) answer(w work.Want) said {
	from := b.ears.count()
	err := b.Site.Want(w)
	b.require(err == nil, "%s %s was not taken in: %v", w.Do, w.Owner, err)
	return b.hear(from, fmt.Sprintf("answer to %s %s", w.Do, w.Owner), func(x said) bool {
		return x.what != "progress" && x.want.Do == w.Do && x.want.Owner == w.Owner && x.want.Program == w.Program
	})
}

// launch starts a program on the slices of a new owner.
func (b *bench) launch(milli int, command []string) work.Owner {
	o := b.owner()
	b.done(b.slices(work.Carve, o, milli), b.program(work.Start, o, command))
	return o
}

func (b *bench) free(o work.Owner) { b.done(b.slices(work.Free, o, 0)) }

// exit waits for a program's end.
func (b *bench) exit(o work.Owner, program int) work.Exit {
	return b.hear(0, "end of "+o.String(), func(x said) bool { return x.what == "ended" && x.want.Owner == o && x.want.Program == program }).exit
}

// stop ends a program and frees its slices.
func (b *bench) stop(o work.Owner) {
	b.done(b.program(work.Stop, o, nil))
	x := b.exit(o, 0)
	b.require(x.Lost == "", "%s was told to end, and ended with %+v", o, x)
	b.free(o)
}

// look is the next full look at what is there.
func (b *bench) look() driver.Inventory {
	return b.hear(b.ears.count(), "inventory", func(x said) bool { return x.what == "saw" }).inv
}

// expectSlices checks whether the next inventory has an owner's slices.
func (b *bench) expectSlices(o work.Owner, wanted bool, when string) {
	found := slices.ContainsFunc(b.look().Parts, func(s driver.Seen) bool { return s.Owner == o })
	b.require(found == wanted, "%s, the slices of %s exist: %t", when, o, found)
}

// expectRoom requires that a share of that size is free.
func (b *bench) expectRoom(o work.Owner, milli int) {
	b.done(b.slices(work.Carve, o, milli), b.slices(work.Free, o, 0))
}

// expectNoExit requires that no program has been reported as ended.
func (b *bench) expectNoExit(truth string) {
	for _, x := range b.ears.heard() {
		b.require(x.what != "ended", "%s is said to have ended, %s", x.want.Owner, truth)
	}
}
