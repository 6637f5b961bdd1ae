package storm

import (
	"bytes"
	"context"
	"regexp"
	"runtime"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// planted is a deliberate bug that the storm must find.
type planted struct {
	retries     bool                                    // a failed append is retried without checking what was stored
	trustsTail  bool                                    // what a torn append left is loaded
	eager       bool                                    // replies and commands leave before the append
	read        func([]byte) []byte                     // changes what is loaded from the journal; nil drops it
	startsAgain bool                                    // the runner starts whatever it is told to
	credulous   bool                                    // stale commands are followed
	answer      func(*world, engine.Event) engine.Event // changes an answer; nil drops it
	order       func([]engine.Event, work.Want) bool    // whether a command that follows these events is carried out
	blind       bool                                    // whole states are not compared
}

// plant puts the bug into a world.
func (b planted) plant(w *world) {
	j := &buggyJournal{disk: w.disk, bug: b}
	w.journal, w.hooks.skipCompare = j, b.blind
	var batch []engine.Event
	w.hooks.beforeApply = func(evs []engine.Event) { batch = evs }
	w.hooks.afterApply = func() {
		if j.lied { // the server dies of the failed append, after everything has left
			j.lied = false
			w.crash()
		}
	}
	if b.answer != nil {
		w.hooks.answer = func(ev engine.Event) engine.Event { return b.answer(w, ev) }
	}
	if b.order != nil {
		w.hooks.command = func(c work.Want) bool { return b.order(batch, c) }
	}
	correct := w.newHands
	switch {
	case b.startsAgain:
		w.newHands = func() hands { return &local.Hands{GPUs: w.driver, Programs: restartingRunner{w.machines}} }
	case b.credulous:
		w.newHands = func() hands { return credulousHands{correct(), correct} }
	}
}

// buggyJournal has the bugs of appending and loading.
type buggyJournal struct {
	*disk
	bug  planted
	tail [][]byte // what a torn append left behind
	lied bool     // a failed append was reported as stored
}

func (j *buggyJournal) Append(ctx context.Context, records [][]byte) (uint64, error) {
	fate := j.next
	seq, err := j.disk.Append(ctx, records)
	switch {
	case fate == refused && j.bug.eager:
		j.lied = true
		return 0, nil
	case (fate == refused || fate == unheard) && j.bug.retries:
		return j.disk.Append(ctx, records)
	case fate == torn && j.bug.trustsTail:
		j.tail = slices.Clone(records[:len(records)/2])
	}
	return seq, err
}

func (j *buggyJournal) Load(ctx context.Context, snapshot, record func(uint64, []byte) error) error {
	if len(j.tail) > 0 {
		if _, err := j.Journal.Append(ctx, j.tail); err != nil {
			return err
		}
		j.tail = nil
	}
	if j.bug.read == nil {
		return j.disk.Load(ctx, snapshot, record)
	}
	return j.disk.Load(ctx, func(seq uint64, b []byte) error { return snapshot(seq, j.bug.read(b)) }, func(seq uint64, b []byte) error {
		if b = j.bug.read(b); b == nil {
			return nil
		}
		return record(seq, b)
	})
}

// restartingRunner starts a member again that it has started before.
type restartingRunner struct{ *machines }

func (r restartingRunner) Start(ctx context.Context, s runner.Spec) error {
	if m := r.known(s.ID); m != nil && !m.refused {
		m.forgotten = true
	}
	return r.machines.Start(ctx, s)
}

// credulousHands carry out every command, with no memory of earlier ones.
type credulousHands struct {
	hands
	fresh func() hands
}

func (h credulousHands) Accept(c work.Want) error {
	_ = h.hands.Accept(c)
	return nil
}

func (h credulousHands) Do(ctx context.Context, c work.Want) ([]string, error) {
	return h.fresh().Do(ctx, c)
}

// bugs are deliberate: in what stands around the engine, as the engine's own have theirs in
// engine/mutation_test.go. Kinds are by which the storm may report them.
var bugs = []struct {
	name  string
	bug   planted
	kinds []string
}{
	{"replies and commands leave before the append", planted{eager: true}, []string{"lost", "doubled", "untrue", "leaked", "undecided", "invariant"}},
	{"a failed append is tried again without a look at what is stored", planted{retries: true}, []string{"doubled", "replay"}},
	{"what a torn append left is taken for whole", planted{trustsTail: true}, []string{"replay", "recovery"}},
	{"a fact is not replayed", planted{read: forgetful(engine.FreeRetry{}.Kind())}, []string{"replay"}},
	{"idempotency keys are forgotten in a restart", planted{read: keyless, blind: true}, []string{"doubled"}},
	{"the epoch of an exit is not looked at", planted{answer: anyEpoch}, []string{"untrue"}},
	{"exit code 0 after a stop signal counts as success", planted{answer: neverSignalled}, []string{"lost"}},
	{"slices are not freed again after a restart", planted{order: unlessYoung(work.Free)}, []string{"stuck", "leaked"}},
	{"a runner starts what it started before", planted{startsAgain: true}, []string{"doubled"}},
	{"a late word is followed", planted{credulous: true}, []string{"stuck", "leaked", "untrue", "doubled"}},
	{"a host that does not answer is taken for gone", planted{answer: deafToAway}, []string{"untrue"}},
	{"answers to carving are lost", planted{answer: noCarve}, []string{"stuck", "leaked"}},
	{"that a runner fails is taken for an end", planted{answer: endedUnseen}, []string{"untrue"}},
	{"that a runner fails is not heard of", planted{answer: unclearLost}, []string{"stuck", "leaked"}},
	{"members of a host that comes back are not watched", planted{order: blindToReturn}, []string{"stuck", "leaked"}},
	{"a suspended task is not told again to go on", planted{order: unlessYoung(work.Resume)}, []string{"stuck"}},
}

// forgetful leaves out facts of a kind.
func forgetful(kind string) func([]byte) []byte {
	mark := []byte(`"k":"` + kind + `"`)
	return func(b []byte) []byte {
		if bytes.Contains(b, mark) {
			return nil
		}
		return b
	}
}

var keyWords = regexp.MustCompile(`"key":"[^"]*",?`)

func keyless(b []byte) []byte {
	return bytes.ReplaceAll(keyWords.ReplaceAll(b, nil), []byte(",}"), []byte("}"))
}

// anyEpoch takes the end of any member of a task for the end of the newest.
func anyEpoch(w *world, ev engine.Event) engine.Event {
	if x, is := ev.(engine.ProcessExited); is {
		if t := w.srv.writer.Engine.Task(x.Owner.Task); t != nil {
			x.Owner.Epoch = t.Epoch
		}
		return x
	}
	return ev
}

func neverSignalled(_ *world, ev engine.Event) engine.Event {
	if x, is := ev.(engine.ProcessExited); is {
		x.Exit.Unsignalled = true
		return x
	}
	return ev
}

func noCarve(w *world, ev engine.Event) engine.Event {
	if _, is := ev.(engine.CarveDone); is && w.rng.IntN(10) == 0 {
		return nil
	}
	return ev
}

func deafToAway(_ *world, ev engine.Event) engine.Event {
	if x, is := ev.(engine.Inventory); is {
		x.Away = nil
		return x
	}
	return ev
}

func endedUnseen(_ *world, ev engine.Event) engine.Event {
	if x, is := ev.(engine.ProcessUnclear); is {
		return engine.ProcessExited{Owner: x.Owner, Exit: work.Exit{Lost: x.Err}}
	}
	return ev
}

func unclearLost(_ *world, ev engine.Event) engine.Event {
	if _, is := ev.(engine.ProcessUnclear); is {
		return nil
	}
	return ev
}

// unlessYoung drops commands that are given again after a restart.
func unlessYoung(do work.Do) func([]engine.Event, work.Want) bool {
	return func(batch []engine.Event, c work.Want) bool { return c.Do != do || !holds[engine.Resume](batch) }
}

// blindToReturn drops what is asked of a runner again when a host comes back.
func blindToReturn(batch []engine.Event, c work.Want) bool {
	return !holds[engine.Inventory](batch) || c.Do != work.Stop && c.Do != work.Watch
}

// holds reports whether a batch has an event of type E.
func holds[E engine.Event](batch []engine.Event) bool {
	return slices.ContainsFunc(batch, func(ev engine.Event) bool {
		_, is := ev.(E)
		return is
	})
}

// TestPlantedBugs shows that the storm finds each bug within so many histories, and what it
// shrinks it to.
func TestPlantedBugs(t *testing.T) {
	hosttest.Long(t)
	const most = 600
	for _, x := range bugs {
		t.Run(x.name, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(most) {
				p := planOf(seed, DefaultSteps)
				p.mutate = x.bug.plant
				out := play(p, nil)
				kind := out.kind
				if kind == "" {
					continue
				}
				if !slices.Contains(x.kinds, kind) {
					t.Logf("seed %d reports something else: %.200v", seed, out.violation)
					continue
				}
				p.steps = p.steps[:min(out.steps, len(p.steps))]
				p = shrink(p, kind)
				again := play(p, nil).violation
				if again.kind != kind || len(p.steps) > 40 {
					t.Errorf("seed %d was shrunk to %d steps, and then reports %v; want %s in at most 40", seed, len(p.steps), again, kind)
				}
				t.Logf("found by history %d at step %d, shrunk to %d steps: %.160v", seed+1, out.steps, len(p.steps), again)
				return
			}
			t.Errorf("none of %d histories reports it", most)
		})
	}
}

// TestSameSeedSameStorm: nothing but its options decides what a storm does, and the number of
// workers does not either.
func TestSameSeedSameStorm(t *testing.T) {
	hosttest.Long(t)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	one, err := Run(t.Context(), Options{Seeds: 20, Seed: 7})
	if err != nil {
		t.Fatal(err)
	}
	runtime.GOMAXPROCS(3)
	two, err := Run(t.Context(), Options{Seeds: 20, Seed: 7})
	if err != nil {
		t.Fatal(err)
	}
	if one.Digest != two.Digest || one.Steps != two.Steps || one.Acknowledged != two.Acknowledged || one.Acknowledged == 0 {
		t.Errorf("the same seeds gave %+v, then %+v", *one, *two)
	}
	other, err := Run(t.Context(), Options{Seeds: 20, Seed: 8})
	if err != nil {
		t.Fatal(err)
	}
	if other.Digest == one.Digest {
		t.Error("other seeds gave the same facts")
	}
}
