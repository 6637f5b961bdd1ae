package engine

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// newBatchWorld is a world whose tasks also have start times, end hooks, renewable time limits and
// all kinds of dependencies.
func newBatchWorld(seed uint64) *world {
	w := newWorld(seed)
	w.batch = rand.New(rand.NewPCG(seed, 7))
	return w
}

func (w *world) addBatchOptions(s *work.Spec) {
	oneIn := func(n int) bool { return w.batch.IntN(n) == 0 }
	if w.batch == nil || s.IsExternalLease() {
		return
	}
	if oneIn(4) {
		s.Begin, s.Deadline = w.now.Add(time.Duration(w.batch.IntN(300)-30)*time.Second), 0
	}
	if oneIn(3) {
		s.OnEnd = []string{"notify"}
	}
	if oneIn(3) {
		s.Webhook = "https://hooks.example.org/x"
	}
	if oneIn(2) && !s.ReadsClientInput() {
		s.MaxRuntime = 20 * time.Second
		s.TimeoutRequeues = w.batch.IntN(3)
		s.LimitPerAttempt = oneIn(2)
	}
	for _, after := range []*[]work.TaskID{&s.AfterFailure, &s.AfterEach} {
		if len(w.tasks) > 0 && oneIn(8) {
			*after = []work.TaskID{w.tasks[w.batch.IntN(len(w.tasks))]}
		}
	}
}

// batchStep sometimes moves a start time or reports a webhook, also for tasks that have none.
func (w *world) batchStep() error {
	if w.batch == nil || len(w.tasks) == 0 {
		return nil
	}
	switch id := w.tasks[w.batch.IntN(len(w.tasks))]; w.batch.IntN(6) {
	case 0:
		return w.step(ChangeSpec{Task: id, By: "ann", Begin: new(w.now.Add(time.Duration(w.batch.IntN(120)-60) * time.Second))})
	case 1:
		return w.step(WebhookDone{Task: id})
	}
	return nil
}

// checkNothingOverdue verifies what must hold at the end of every Step: start times that have come
// and on-end commands that are due have been acted on.
func checkNothingOverdue(e *Engine) error {
	for _, t := range e.env.Tasks { // map order is irrelevant: any violation may be reported
		if t.OnEndPending() {
			return fmt.Errorf("task %d has ended, and its on-end command was not submitted", t.ID)
		}
		if t.State == work.Queued && t.Deferred && t.Spec.Begin <= e.env.Now {
			return fmt.Errorf("task %d is still deferred after its start time", t.ID)
		}
	}
	return nil
}

func TestRandomBatchHistories(t *testing.T) {
	t.Parallel()
	n := hosttest.Scaled(t, *histories/20)
	if testing.Short() {
		n = min(n, 10)
	}
	for seed := range uint64(n) {
		if err := newBatchWorld(seed).play(nil); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

func TestBatchMutations(t *testing.T) {
	t.Parallel()
	for _, x := range []mutation{
		{bug: "the start time is ignored", want: "before its start time", mutator: after(func(e *Engine, f Submitted) {
			if t := e.env.Tasks[f.Task]; t.Deferred {
				e.taskStore.Apply(StartTimeReached{Task: t.ID})
			}
		})},
		{bug: "the start time never comes", want: "still deferred", mutator: after(func(e *Engine, f StartTimeReached) {
			t := e.env.Tasks[f.Task]
			t.Deferred = true
			e.pools.Withdraw(t)
		})},
		{bug: "an on-end command is lost", want: "was not submitted", mutator: after(func(e *Engine, _ StateChanged) { e.taskStore.OnEndDue.Reset() })},
		{bug: "an on-end command runs twice", want: "submitted twice", mutator: after(func(e *Engine, f Submitted) {
			if t := e.env.Tasks[f.OnEndOf]; t != nil && e.env.Tasks[f.Task-1].OnEndOf != t.ID {
				e.step.Emit(Submitted{Task: f.Task + 1, Spec: f.Spec, OnEndOf: t.ID})
			}
		})},
		{bug: "a webhook is lost", want: "its webhook is listed as pending: false", mutator: after(func(e *Engine, f StateChanged) { delete(e.taskStore.Webhooks, f.Task) })},
	} {
		caught := false
		for seed := uint64(0); seed < 100 && !caught; seed++ {
			w := newBatchWorld(seed)
			w.skipComparison = true
			err := w.play(x.mutator)
			caught = err != nil && strings.Contains(err.Error(), x.want)
		}
		if !caught {
			t.Errorf("%s: no history reports %q", x.bug, x.want)
		}
	}
}

// TestRecoveryFinishesAPartialStep cuts the journal after each fact of a Step, as a crash can. The
// recovered engine must still start every deferred task and submit every on-end command.
func TestRecoveryFinishesAPartialStep(t *testing.T) {
	type entry struct {
		at   work.Time
		fact Fact
	}
	var journal []entry
	e, begin := New(testConfig()), work.Time(time.Hour)
	step := func(at work.Time, ev Event) {
		for _, f := range e.Step(at, ev).Facts {
			journal = append(journal, entry{at, f})
		}
	}
	step(1, SetPools{[]work.Pool{{Name: "p", Mode: work.Dynamic}}})
	step(1, SetTenant{work.Tenant{Name: "a"}})
	step(1, Submit{work.Spec{Tenant: "a", Pool: "p", Command: []string{"x"}, Begin: begin, OnEnd: []string{"notify"}, Array: &work.Array{Last: 2}}})
	whole := len(journal)
	step(begin, Cancel{Task: 1, By: "ann"})
	if len(journal)-whole != 5 {
		t.Fatalf("the last Step has %d facts, want 3 start times, an end and its command", len(journal)-whole)
	}
	for n := whole; n <= len(journal); n++ {
		recovered := New(testConfig())
		for _, x := range journal[:n] {
			if err := recovered.Replay(x.at, x.fact); err != nil {
				t.Fatal(err)
			}
		}
		recovered.Step(begin, ResendAfterRecovery{})
		if err := checkNothingOverdue(recovered); err != nil {
			t.Errorf("after %d facts: %v", n, err)
		}
		if ended := recovered.Task(1).State.Terminal(); ended && recovered.LastTask() != 4 {
			t.Errorf("after %d facts: the last task is %d, want one on-end command as task 4", n, recovered.LastTask())
		}
	}
}
