// Package sitetest is the conformance suite that every site passes.
//
// It makes a few slices and runs a few programs, in real time or in a synctest bubble; its own cost
// does not matter.
package sitetest

import (
	"context"
	"errors"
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
	rule := func(name string, can func(Place) bool, f func(*bench) error) Check {
		return Check{name, can, func(ctx context.Context, p Place) error {
			b, err := open(ctx, p)
			if err != nil {
				return err
			}
			defer func() { b.stop() }() // A rule may watch anew.
			return f(b)
		}}
	}
	return []Check{
		rule("what is told twice is done once", always, repeats),
		rule("a late word brings nothing back", always, late),
		rule("a program that was told to end never starts", always, endedFirst),
		rule("an error frees nothing on which something may run", func(p Place) bool { return p.Break != nil }, errorsKeep),
		rule("slices are taken until they are reported free", suspends, taken),
		rule("a host that does not answer keeps its work", func(p Place) bool { return p.Mute != nil }, away),
		rule("what a list lacks that is not whole is not gone", func(p Place) bool { return p.Part != nil }, partly),
		rule("a program that was seen and is missing is lost", func(p Place) bool { return p.Lose != nil }, lost),
		rule("an end that was not kept is told again", always, unkept),
		rule("a program keeps its identity when its slices change", suspends, identity),
		rule("programs come and go on one lease", always, several),
		rule("a slow start is not silent", always, slow),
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

// bench is a site that is watched.
type bench struct {
	Place
	ctx      context.Context //nolint:containedctx // of the one check that it serves
	stop     func()
	ears     *ears
	hosts    []gpu.HostInfo
	revision uint64
	next     work.TaskID
}

func open(ctx context.Context, p Place) (*bench, error) {
	b := &bench{Place: p, ctx: ctx}
	b.watch()
	inv, err := b.look()
	if err == nil && (len(inv.Hosts) < 2 || len(inv.Hosts[1].GPUs) == 0 || len(inv.Parts) > 0) {
		err = fmt.Errorf("expected two empty hosts with a GPU each, got %+v", inv)
	}
	b.hosts = inv.Hosts
	return b, err
}

// watch begins to watch, as a server does that was started.
func (b *bench) watch() {
	ctx, stop := context.WithCancel(b.ctx)
	b.ears = &ears{news: make(chan struct{})}
	wait := b.Site.Watch(ctx, b.ears)
	b.stop = func() {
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
func (b *bench) done(all ...work.Want) error {
	for _, w := range all {
		x, err := b.answer(w)
		if err != nil || x.err != nil || x.what != "done" {
			return fmt.Errorf("%s %s: wanted it done, and it is %q: %w", w.Do, w.Owner, x.what, errors.Join(x.err, err))
		}
	}
	return nil
}

// fails tells the site something that it must not do.
func (b *bench) fails(why string, w work.Want) error {
	x, err := b.answer(w)
	if err != nil || x.what != "failed" {
		return fmt.Errorf("%s %s was %s, %w; wanted it to fail, as %s", w.Do, w.Owner, x.what, err, why)
	}
	return nil
}

// refuses tells the site something late.
func (b *bench) refuses(all ...work.Want) error {
	for _, w := range all {
		if err := b.Site.Want(w); err == nil {
			return fmt.Errorf("%s %s of revision %d was taken in, after newer words", w.Do, w.Owner, w.Revision)
		}
	}
	return nil
}

func (b *bench) answer(w work.Want) (said, error) {
	from := b.ears.count()
	if err := b.Site.Want(w); err != nil {
		return said{}, err
	}
	return b.hear(from, func(x said) bool {
		return x.what != "progress" && (x.want.Do == w.Do && x.want.Owner == w.Owner && x.want.Program == w.Program)
	})
}

// ends wants to hear of a program's end.
func (b *bench) ends(o work.Owner, program int) (work.Exit, error) {
	x, err := b.hear(0, func(x said) bool { return x.what == "ended" && x.want.Owner == o && x.want.Program == program })
	return x.exit, err
}

// stops ends a program and frees its slices.
func (b *bench) stops(o work.Owner) error {
	if err := b.done(b.program(work.Stop, o, nil)); err != nil {
		return err
	}
	if x, err := b.ends(o, 0); err != nil || x.Lost != "" {
		return fmt.Errorf("%s was told to end, and ended with %+v, %w", o, x, err)
	}
	return b.done(b.slices(work.Free, o, 0))
}

// look is the next full look at what is there.
func (b *bench) look() (driver.Inventory, error) {
	from := b.ears.count()
	x, err := b.hear(from, func(x said) bool { return x.what == "saw" })
	return x.inv, err
}

// stands checks whether the next inventory has an owner's slices.
func (b *bench) stands(o work.Owner, wanted bool, when string) error {
	inv, err := b.look()
	if found := slices.ContainsFunc(inv.Parts, func(s driver.Seen) bool { return s.Owner == o }); err != nil || found != wanted {
		return fmt.Errorf("%s, the slices of %s exist: %t, %w", when, o, found, err)
	}
	return nil
}
