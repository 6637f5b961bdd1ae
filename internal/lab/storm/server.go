package storm

import (
	"bytes"
	"cmp"
	"context"
	"hash/fnv"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// server is one life of the server, from its start to its crash: the writer, and, in the
// place of goroutines, what is under way. It keeps to the rules of a host: facts first, then
// replies and commands; commands for one owner one after another; what comes from one place
// arrives in order.
type server struct {
	writer   *loop.Writer
	twin     *loop.Writer // gets the same events, and must decide the same
	hands    hands
	lanes    []*lane
	told     []work.Want // what was told once may be heard again, much later
	inbox    []mail
	watching map[work.Owner]bool
}

// hands is the part of local.Hands that a server uses.
type hands interface {
	Anew()
	Accept(work.Want) error
	Do(context.Context, work.Want) (devices []string, err error)
	Ended(runner.ID)
	ExitOf(runner.ID, runner.Status) work.Exit
	Forget(context.Context, runner.ID) error
}

// lane is the commands for one owner that are not carried out yet. The first is under way.
type lane struct {
	owner  work.Owner
	todo   []work.Want
	answer engine.Event // the first was carried out, but nobody has heard of it
	done   bool
}

// mail is an event on its way to the writer.
type mail struct {
	from string // what comes from one place stays in order
	ev   engine.Event
	sent work.Time
}

// call is an event with someone who waits for its reply.
type call struct {
	ev      engine.Event
	replied func(loop.Reply) // nil: nobody
}

// restart lets a new server recover.
func (w *world) restart() {
	ctx := context.Background()
	writer, err := loop.Recover(ctx, w.cfg, w.journal, w.every)
	check("recovery", err)
	twin, err := loop.Recover(ctx, w.cfg, w.journal, 0)
	check("recovery", err)
	// Every other time it is the same process, which lost its journal and leads again.
	if w.hands == nil || w.steps%2 == 0 {
		w.hands = w.newHands()
	}
	w.hands.Anew()
	w.srv = &server{writer: writer, twin: twin, watching: map[work.Owner]bool{}, hands: w.hands}
	check("replay", w.ledger.Add(writer.Engine, nil)) // the time of its last fact
	w.same()
	var owners []work.Owner
	seen, _ := w.machines.List(ctx)
	for _, st := range seen {
		owners = append(owners, local.OwnerOf(st.ID))
	}
	w.post("start", engine.Resume{})
	w.post("start", engine.ProcessesSeen{Site: "fake", Owners: owners})
	w.nothingLost()
}

// same compares what the journal gives with the state, byte for byte.
func (w *world) same() {
	if !w.hooks.skipCompare {
		check("replay", w.ledger.Same(w.srv.writer.Engine))
	}
}

// crash ends the server at once. What is under way happened, or did not; nobody hears of it.
func (w *world) crash() {
	s := w.srv
	w.srv = nil
	for _, l := range s.lanes {
		if l.done || len(l.todo) == 0 {
			continue
		}
		if w.reachable(l.todo[0]) && w.chance(50) {
			w.fault("command_done_unheard")
			w.carry(s, l.todo[0])
			continue
		}
		w.fault("command_lost")
		w.note("the server dies before it carried out %s %+v", l.todo[0].Do, l.todo[0])
	}
}

func (w *world) post(from string, ev engine.Event) {
	w.srv.inbox = append(w.srv.inbox, mail{from, ev, w.now})
}

// watch reports the end of a member, once, or that it cannot.
func (w *world) watch(o work.Owner) {
	if w.srv == nil {
		return
	}
	if !w.srv.watching[o] {
		if err := w.machines.fails(); err != nil {
			w.post("watch "+o.String(), engine.ProcessUnclear{Owner: o, Err: err.Error()})
			return
		}
	}
	w.srv.watching[o] = true
	w.report()
}

// report sends the ends of members that are watched and can be reached.
func (w *world) report() {
	if w.srv == nil || w.cutOff[1] {
		return
	}
	for _, o := range slices.SortedFunc(maps.Keys(w.srv.watching), compareOwners) {
		id := local.IDOf(work.Want{Owner: o})
		if m := w.machines.known(id); m != nil && (m.runs() || w.away[m.host]) {
			continue
		}
		st, err := w.machines.Wait(context.Background(), id)
		if err != nil {
			panic(err)
		}
		delete(w.srv.watching, o)
		w.srv.hands.Ended(id)
		w.post("watch "+o.String(), engine.ProcessExited{Owner: o, Exit: w.srv.hands.ExitOf(id, st)})
	}
}

func compareOwners(a, b work.Owner) int {
	return cmp.Or(cmp.Compare(a.Task, b.Task), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Member, b.Member))
}

// send applies one event whose reply is not needed.
func (w *world) send(ev engine.Event) { w.apply(call{ev: ev}) }

// apply gives events to the writer as one batch, checks the result, and sends the replies and commands.
func (w *world) apply(calls ...call) {
	s := w.srv
	evs := make([]engine.Event, len(calls))
	for i, c := range calls {
		evs[i] = c.ev
		w.note("step %d, %s: %T %+v", w.steps, w.clock().Sub(begins), c.ev, c.ev)
	}
	if w.hooks.beforeApply != nil {
		w.hooks.beforeApply(evs)
	}
	fate := w.disk.next
	b, err := s.writer.Apply(context.Background(), w.clock(), evs...)
	w.heard(s, evs)
	if err != nil { // the server's state counts for nothing now, and callers learn that the result is unknown
		w.fault(fateNames[fate])
		w.crash()
		b = loop.Batch{Replies: slices.Repeat([]loop.Reply{{Err: work.Errorf(work.CodeUnavailable, "%s", err)}}, len(calls))}
	} else {
		w.known(s.writer.Engine)
	}
	if b.Unsaved != nil {
		w.fault(fateNames[noSnap])
	}
	for i, c := range calls {
		if c.replied != nil {
			c.replied(b.Replies[i])
		}
	}
	for _, c := range b.Commands {
		w.command(c)
	}
	if w.hooks.afterApply != nil {
		w.hooks.afterApply()
	}
}

// command puts a command into its owner's lane.
func (w *world) command(c work.Want) {
	s := w.srv
	w.note("    > %s %+v", c.Do, c)
	if w.hooks.command != nil && !w.hooks.command(c) {
		return
	}
	if c.Do != work.Watch && c.Do != work.Stop && c.Do != work.Free { // those bring nothing back
		s.told = append(s.told, c)
	}
	if err := s.hands.Accept(c); err != nil {
		w.note("      refused: %s", err)
		return
	}
	if i := slices.IndexFunc(s.lanes, func(l *lane) bool { return l.owner == c.Owner }); i >= 0 {
		s.lanes[i].todo = append(s.lanes[i].todo, c)
		return
	}
	s.lanes = append(s.lanes, &lane{owner: c.Owner, todo: []work.Want{c}})
}

// heard lets the ledger see what the disk holds of the last append, and checks everything.
func (w *world) heard(s *server, evs []engine.Event) {
	var facts []engine.Fact
	for _, rec := range w.disk.fresh {
		_, f, err := engine.Decode(rec)
		check("replay", err)
		facts = append(facts, f)
		w.kinds[f.Kind()]++
		w.note("    + %s", rec)
		h := fnv.New64a()
		h.Write(rec)
		w.digest = w.digest*31 + h.Sum64()
	}
	w.disk.fresh = nil
	w.facts += len(facts)
	w.sameDecisions(s, evs)
	check("doubled", w.ledger.Add(s.writer.Engine, facts))
	if err := s.writer.Check(); err != nil {
		fail("invariant", "after %T: %v", evs[0], err)
	}
	w.truths(facts)
	if len(facts) > 0 && w.facts/compareEvery != (w.facts-len(facts))/compareEvery {
		w.same()
	}
}

// compareEvery is how many facts there are between two comparisons of whole states; there is
// one after each crash too.
const compareEvery = 8

// sameDecisions gives the same events to the twin: it decides the same.
func (w *world) sameDecisions(s *server, evs []engine.Event) {
	tried, facts := w.disk.tried, s.twin.Decide(w.clock(), evs...).Facts
	w.disk.tried = nil
	for i, f := range facts {
		b, err := engine.Encode(s.twin.Engine.Now(), f)
		check("broken", err)
		was := []byte("nothing")
		if i < len(tried) {
			was = tried[i]
		}
		if !bytes.Equal(b, was) {
			fail("undecided", "the same events gave other facts after %T: %s and %s", evs[0], was, b)
		}
	}
	if len(facts) != len(tried) {
		fail("undecided", "the same events gave %d facts and %d", len(tried), len(facts))
	}
}
