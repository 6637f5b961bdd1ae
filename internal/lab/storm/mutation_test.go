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

// mutation is a deliberate bug that the storm must find.
type mutation struct {
	retries     bool                                    // a failed append is retried without checking what was stored
	trustsTail  bool                                    // the remains of a torn append are loaded
	eager       bool                                    // replies and commands leave before the append
	read        func([]byte) []byte                     // rewrites records on load; nil drops one
	startsAgain bool                                    // the runner's Start is not idempotent
	unfenced    bool                                    // stale commands are followed
	answer      func(*world, engine.Event) engine.Event // changes an answer; nil drops it
	keepCommand func([]engine.Event, work.Command) bool // whether a command that follows these events is carried out
	skipCompare bool                                    // whole states are not compared
}

// inject puts the bug into a world.
func (b mutation) inject(w *world) {
	j := &buggyJournal{disk: w.disk, bug: b}
	w.journal = j
	w.hooks.skipCompare = b.skipCompare
	var batch []engine.Event
	w.hooks.beforeApply = func(evs []engine.Event) { batch = evs }
	w.hooks.afterApply = func() {
		if j.lied { // the server dies of the failed append, after everything has left
			j.lied = false
			w.crash()
		}
	}
	if b.answer != nil {
		w.hooks.rewriteEvent = func(ev engine.Event) engine.Event { return b.answer(w, ev) }
	}
	if b.keepCommand != nil {
		w.hooks.allowCommand = func(c work.Command) bool { return b.keepCommand(batch, c) }
	}
	correct := w.newExecutor
	switch {
	case b.startsAgain:
		w.newExecutor = func() executor { return &local.Executor{GPUs: w.driver, Programs: restartingRunner{w.runner}} }
	case b.unfenced:
		w.newExecutor = func() executor { return unfencedExecutor{correct(), correct} }
	}
}

// buggyJournal has the bugs of appending and loading.
type buggyJournal struct {
	*disk
	bug  mutation
	tail [][]byte // what a torn append left behind
	lied bool     // a failed append was reported as stored
}

func (j *buggyJournal) Append(ctx context.Context, records [][]byte) (uint64, error) {
	fate := j.nextFault
	seq, err := j.disk.Append(ctx, records)
	switch {
	case fate == appendRefused && j.bug.eager:
		j.lied = true
		return 0, nil
	case (fate == appendRefused || fate == appendReplyLost) && j.bug.retries:
		return j.disk.Append(ctx, records)
	case fate == appendTorn && j.bug.trustsTail:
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
		b = j.bug.read(b)
		if b == nil {
			return nil
		}
		return record(seq, b)
	})
}

// restartingRunner starts a member again that it has started before.
type restartingRunner struct{ *fakeRunner }

func (r restartingRunner) Start(ctx context.Context, s runner.Spec) error {
	if m := r.lookup(s.ID); m != nil && !m.startFailed {
		m.forgotten = true
	}
	return r.fakeRunner.Start(ctx, s)
}

// unfencedExecutor executes every command, including stale ones.
type unfencedExecutor struct {
	executor
	fresh func() executor
}

func (h unfencedExecutor) Accept(c work.Command) error {
	_ = h.executor.Accept(c)
	return nil
}

func (h unfencedExecutor) Do(ctx context.Context, c work.Command) ([]string, error) {
	return h.fresh().Do(ctx, c)
}

// bugs are mutations of the code around the engine, with the kinds of violation that may reveal each. The engine's
// own are in engine/mutation_test.go.
var bugs = []struct {
	name  string
	bug   mutation
	kinds []string
}{
	{"replies and commands are sent before the append", mutation{eager: true}, []string{"lost", "doubled", "untrue", "leaked", "undecided", "invariant"}},
	{"a failed append is retried blindly", mutation{retries: true}, []string{"doubled", "replay"}},
	{"a torn append is loaded", mutation{trustsTail: true}, []string{"replay", "recovery"}},
	{"a fact is not replayed", mutation{read: dropFacts(engine.FreeRetry{}.Kind())}, []string{"replay"}},
	{"idempotency keys are forgotten in a restart", mutation{read: dropKeys, skipCompare: true}, []string{"doubled"}},
	{"the epoch of an exit is ignored", mutation{answer: anyEpoch}, []string{"untrue"}},
	{"exit code 0 after a stop signal counts as success", mutation{answer: neverSignalled}, []string{"lost"}},
	{"slices are not freed again after a restart", mutation{keepCommand: dropAfterRestart(work.Free)}, []string{"stuck", "leaked"}},
	{"a runner starts a member twice", mutation{startsAgain: true}, []string{"doubled"}},
	{"a stale command is executed", mutation{unfenced: true}, []string{"stuck", "leaked", "untrue", "doubled"}},
	{"an unresponsive host counts as lost", mutation{answer: ignoreAwayHosts}, []string{"untrue"}},
	{"results of slice creation are lost", mutation{answer: dropSomeCarveResults}, []string{"stuck", "leaked"}},
	{"a runner error counts as an exit", mutation{answer: unclearAsExit}, []string{"untrue"}},
	{"a runner error is dropped", mutation{answer: dropUnclear}, []string{"stuck", "leaked"}},
	{"members of a host that comes back are not watched", mutation{keepCommand: dropOnHostReturn}, []string{"stuck", "leaked"}},
	{"Resume is not resent after a restart", mutation{keepCommand: dropAfterRestart(work.Resume)}, []string{"stuck"}},
}

// dropFacts leaves out facts of a kind.
func dropFacts(kind string) func([]byte) []byte {
	mark := []byte(`"k":"` + kind + `"`)
	return func(b []byte) []byte {
		if bytes.Contains(b, mark) {
			return nil
		}
		return b
	}
}

var keyField = regexp.MustCompile(`"key":"[^"]*",?`)

func dropKeys(b []byte) []byte {
	return bytes.ReplaceAll(keyField.ReplaceAll(b, nil), []byte(",}"), []byte("}"))
}

// anyEpoch attributes every exit to the task's latest epoch.
func anyEpoch(w *world, ev engine.Event) engine.Event {
	if x, ok := ev.(engine.ProcessExited); ok {
		if t := w.engine().Task(x.Owner.Task); t != nil {
			x.Owner.Epoch = t.Epoch
		}
		return x
	}
	return ev
}

func neverSignalled(_ *world, ev engine.Event) engine.Event {
	if x, ok := ev.(engine.ProcessExited); ok {
		x.Exit.BeforeStopSignal = true
		return x
	}
	return ev
}

func dropSomeCarveResults(w *world, ev engine.Event) engine.Event {
	if _, ok := ev.(engine.CreateSlicesDone); ok && w.rng.IntN(10) == 0 {
		return nil
	}
	return ev
}

func ignoreAwayHosts(_ *world, ev engine.Event) engine.Event {
	if x, ok := ev.(engine.Inventory); ok {
		x.Unreachable = nil
		return x
	}
	return ev
}

func unclearAsExit(_ *world, ev engine.Event) engine.Event {
	if x, ok := ev.(engine.ProcessControlFailed); ok {
		return engine.ProcessExited{Owner: x.Owner, Exit: work.Exit{LostReason: x.Err}}
	}
	return ev
}

func dropUnclear(_ *world, ev engine.Event) engine.Event {
	if _, ok := ev.(engine.ProcessControlFailed); ok {
		return nil
	}
	return ev
}

// dropAfterRestart drops commands that are given again after a restart.
func dropAfterRestart(do work.Action) func([]engine.Event, work.Command) bool {
	return func(batch []engine.Event, c work.Command) bool {
		return c.Action != do || !hasEvent[engine.ResendAfterRecovery](batch)
	}
}

// dropOnHostReturn drops the runner commands that are resent when a host returns.
func dropOnHostReturn(batch []engine.Event, c work.Command) bool {
	return !hasEvent[engine.Inventory](batch) || c.Action != work.Stop && c.Action != work.Watch
}

// hasEvent reports whether a batch has an event of type E.
func hasEvent[E engine.Event](batch []engine.Event) bool {
	return slices.ContainsFunc(batch, func(ev engine.Event) bool {
		_, is := ev.(E)
		return is
	})
}

// TestPlantedBugs checks that the storm finds each mutation, and shrinks its history to at most 40 steps.
func TestPlantedBugs(t *testing.T) {
	hosttest.Long(t)
	const most = 600
	for _, x := range bugs {
		t.Run(x.name, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(most) {
				p := planOf(seed, DefaultSteps)
				p.mutate = x.bug.inject
				out := simulate(p, nil)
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
				again := simulate(p, nil).violation
				if again.kind != kind || len(p.steps) > 40 {
					t.Errorf("seed %d was shrunk to %d steps, and then reports %v; want %s in at most 40", seed, len(p.steps), again, kind)
				}
				t.Logf("found by history %d at step %d, shrunk to %d steps: %.160v", seed+1, out.steps, len(p.steps), again)
				return
			}
			t.Errorf("none of %d histories detects the mutation", most)
		})
	}
}

// A storm depends only on its options, not on the number of cores.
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
		t.Error("different seeds gave the same digest")
	}
}
