package storm

import (
	"bytes"
	"context"
	"hash/fnv"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// server simulates one server process from start to crash, with queues in place of goroutines. It keeps the real
// server's ordering: facts (state changes) are journaled before replies and commands are sent, the commands for one
// owner (a task member at one lease epoch) run serially, and each sender's messages arrive in order.
type server struct {
	writer   *loop.Writer
	replica  *loop.Writer // receives the same events, to check determinism
	executor executor
	queues   []*commandQueue
	sent     []work.Command // past commands, for stale redelivery
	inbox    []message
	watching map[work.Owner]bool
}

// executor is the subset of local.Executor that the simulation uses.
type executor interface {
	Reset()
	Accept(work.Command) error
	Do(context.Context, work.Command) (devices []string, err error)
	MarkExited(runner.ID)
	ExitOf(runner.ID, runner.Status) work.Exit
	Forget(context.Context, runner.ID) error
}

// commandQueue holds one owner's pending commands. The first is in progress.
type commandQueue struct {
	owner   work.Owner
	pending []work.Command
	result  engine.Event // the first command's result, not yet enqueued
	done    bool         // the first command has been executed
}

// message is an event in flight to the writer.
type message struct {
	from string // the sender
	ev   engine.Event
	sent work.Time
}

// call is an event with a callback for its reply.
type call struct {
	ev      engine.Event
	onReply func(loop.Reply) // may be nil
}

// restart recovers a new server from the journal.
//
// Here and below, the first argument of check and fail is the kind of violation to report. For example, "doubled" means
// that something has happened twice. w.historyChecker replays the journal independently of the server.
func (w *world) restart() {
	ctx := context.Background()
	writer, err := loop.Recover(ctx, w.cfg, w.journal, w.snapshotEvery)
	check("recovery", err)
	replica, err := loop.Recover(ctx, w.cfg, w.journal, 0)
	check("recovery", err)
	// Every other restart keeps the executor, like a process that loses and regains leadership.
	if w.executor == nil || w.steps%2 == 0 {
		w.executor = w.newExecutor()
	}
	w.executor.Reset()
	w.srv = &server{writer: writer, replica: replica, watching: map[work.Owner]bool{}, executor: w.executor}
	check("replay", w.historyChecker.Add(writer.Engine, nil)) // This sets the checker's clock.
	w.checkReplay()

	var owners []work.Owner
	seen, _ := w.runner.List(ctx)
	for _, st := range seen {
		owners = append(owners, local.OwnerOf(st.ID))
	}
	w.enqueueEvent("start", engine.ResendAfterRecovery{})
	w.enqueueEvent("start", engine.ProcessesSeen{Site: "fake", Owners: owners})
	w.checkRecovery()
}

// checkReplay checks that replaying the journal reproduces the engine's state byte for byte.
func (w *world) checkReplay() {
	if !w.hooks.skipCompare {
		check("replay", w.historyChecker.CheckRecovery(w.engine()))
	}
}

// crash kills the server. Each command in progress may or may not take effect, and its result is lost.
func (w *world) crash() {
	s := w.srv
	w.srv = nil
	for _, queue := range s.queues {
		if queue.done || len(queue.pending) == 0 {
			continue
		}
		if w.reachable(queue.pending[0]) && w.chance(50) {
			w.recordFault("command_done_unheard") // It takes effect, but the server never learns of it.
			w.execute(s, queue.pending[0])
			continue
		}
		w.recordFault("command_lost")
		w.logf("the server dies before it carried out %s %+v", queue.pending[0].Action, queue.pending[0])
	}
}

func (w *world) enqueueEvent(from string, ev engine.Event) {
	w.srv.inbox = append(w.srv.inbox, message{from, ev, w.now})
}

// watch registers a member for one exit report, or enqueues ProcessControlFailed if the runner fails.
func (w *world) watch(o work.Owner) {
	if w.srv == nil {
		return
	}
	if !w.srv.watching[o] {
		if err := w.runner.injectedError(); err != nil {
			w.enqueueEvent("watch "+o.String(), engine.ProcessControlFailed{Owner: o, Err: err.Error()})
			return
		}
	}
	w.srv.watching[o] = true
	w.reportExits()
}

// reportExits enqueues the exits of watched members that are reachable.
func (w *world) reportExits() {
	if w.srv == nil || w.partitioned[runnerLink] {
		return
	}
	for _, o := range slices.SortedFunc(maps.Keys(w.srv.watching), driver.CompareOwners) {
		id := local.IDOf(work.Command{Owner: o})
		if m := w.runner.lookup(id); m != nil && (m.running() || w.unavailableHosts[m.host]) {
			continue
		}
		st, err := w.runner.Wait(context.Background(), id)
		if err != nil {
			panic(err)
		}
		delete(w.srv.watching, o)
		w.srv.executor.MarkExited(id)
		w.enqueueEvent("watch "+o.String(), engine.ProcessExited{Owner: o, Exit: w.srv.executor.ExitOf(id, st)})
	}
}

// applyEventNow applies one event whose reply is not needed.
func (w *world) applyEventNow(ev engine.Event) { w.apply(call{ev: ev}) }

// apply gives events to the writer as one batch, checks the result, and sends the replies and commands.
func (w *world) apply(calls ...call) {
	s := w.srv
	evs := make([]engine.Event, len(calls))
	for i, c := range calls {
		evs[i] = c.ev
		w.logf("step %d, %s: %T %+v", w.steps, w.clock().Sub(startTime), c.ev, c.ev)
	}
	if w.hooks.beforeApply != nil {
		w.hooks.beforeApply(evs)
	}
	injected := w.disk.nextFault
	b, err := s.writer.Apply(context.Background(), w.clock(), evs...)
	w.checkAppend(s, evs)
	if err != nil { // A failed append stops the server, and callers get an unknown outcome.
		w.recordFault(diskFaultNames[injected])
		w.crash()
		b = loop.Batch{Replies: slices.Repeat([]loop.Reply{{Err: work.Unavailablef("%s", err)}}, len(calls))}
	} else {
		w.checkAcknowledged(s.writer.Engine)
	}
	if b.SnapshotErr != nil {
		w.recordFault(diskFaultNames[snapshotFailed])
	}
	for i, c := range calls {
		if c.onReply != nil {
			c.onReply(b.Replies[i])
		}
	}
	for _, c := range b.Commands {
		w.enqueue(c)
	}
	if w.hooks.afterApply != nil {
		w.hooks.afterApply()
	}
}

// enqueue adds a command to its owner's queue.
func (w *world) enqueue(c work.Command) {
	s := w.srv
	w.logf("    > %s %+v", c.Action, c)
	if w.hooks.allowCommand != nil && !w.hooks.allowCommand(c) {
		return
	}
	if c.Action != work.Watch && c.Action != work.Stop && c.Action != work.Free { // These three cannot revive anything if redelivered.
		s.sent = append(s.sent, c)
	}
	if err := s.executor.Accept(c); err != nil {
		w.logf("      refused: %s", err)
		return
	}
	if i := slices.IndexFunc(s.queues, func(l *commandQueue) bool { return l.owner == c.Owner }); i >= 0 {
		s.queues[i].pending = append(s.queues[i].pending, c)
		return
	}
	s.queues = append(s.queues, &commandQueue{owner: c.Owner, pending: []work.Command{c}})
}

// checkAppend adds the newly stored facts to the history checker and the digest, and checks all invariants.
func (w *world) checkAppend(s *server, evs []engine.Event) {
	var facts []engine.Fact
	for _, rec := range w.disk.unchecked {
		_, f, err := engine.Decode(rec)
		check("replay", err)
		facts = append(facts, f)
		w.factsByKind[f.Kind()]++
		w.logf("    + %s", rec)
		h := fnv.New64a()
		h.Write(rec)
		w.digest = w.digest*31 + h.Sum64()
	}
	w.disk.unchecked = nil
	w.facts += len(facts)
	w.checkDeterminism(s, evs)
	check("doubled", w.historyChecker.Add(s.writer.Engine, facts))
	if err := s.writer.Check(); err != nil {
		fail("invariant", "after %T: %v", evs[0], err)
	}
	w.checkFacts(facts)
	// Check the replay whenever the number of facts reaches or passes another multiple of compareEvery.
	if len(facts) > 0 && w.facts/compareEvery != (w.facts-len(facts))/compareEvery {
		w.checkReplay()
	}
}

// compareEvery is the number of facts between calls of checkReplay, which also runs after each crash.
const compareEvery = 8

// checkDeterminism checks that the replica derives identical facts from the same events. The report calls a
// difference "undecided".
func (w *world) checkDeterminism(s *server, evs []engine.Event) {
	appended := w.disk.lastAppend
	facts := s.replica.Decide(w.clock(), evs...).Facts
	w.disk.lastAppend = nil
	for i, f := range facts {
		b, err := engine.Encode(s.replica.Engine.Now(), f)
		check("broken", err)
		expected := []byte("nothing")
		if i < len(appended) {
			expected = appended[i]
		}
		if !bytes.Equal(b, expected) {
			fail("undecided", "the same events gave other facts after %T: %s and %s", evs[0], expected, b)
		}
	}
	if len(facts) != len(appended) {
		fail("undecided", "the same events gave %d facts and %d", len(appended), len(facts))
	}
}
