package endpoint

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/selector"
)

// A request to a selector has one ticket, whose model changes. The loop chooses that model in the same turn in which it
// queues the request, so that the requests of a burst see each other. Package selector has the rules.

// Target is a model under the name by which a selector knows it.
type Target struct {
	Name  string
	Model *resolve.Model
}

// Selection describes a request to a selector.
type Selection struct {
	Selector *resolve.Model
	Tenant   string // whose models may answer; "" means all
	Turn     selector.Turn

	// MayLeave reports whether the request may go to a remote model. Any goroutine may call it. With nil, it may.
	MayLeave func(*resolve.Model) bool

	OnlyCounts   bool // it counts tokens, so it follows its conversation but is no turn of it
	StoresScopes bool // the owner of the ticket handles ErrNewScope
}

// FindTarget is Catalogue.FindTarget for this request.
func (s *Selection) FindTarget(all *Catalogue, name string) *resolve.Model {
	if m := all.FindTarget(name, s.Tenant); m != nil && (!m.IsRemote() || s.MayLeave == nil || s.MayLeave(m)) {
		return m
	}
	return nil
}

// FirstTarget returns the best of the targets that may answer, or the zero value.
func (s *Selection) FirstTarget(all *Catalogue) Target {
	for _, name := range s.Selector.Targets {
		if m := s.FindTarget(all, name); m != nil {
			return Target{name, m}
		}
	}
	return Target{}
}

// Choice is the target that a request has now.
type Choice struct {
	Target
	IsFirst bool     // among the selector's targets that the tenant may use; a model of its split goes before that
	Others  []string // that are left to try
	Skipped []selector.Skip
	States  map[selector.Skip]string // see apitype.ModelSkip.State
	BySplit bool                     // it went before the targets, by its share
}

var (
	// ErrNewScope asks the owner of a ticket to store its Scope with the chosen model, and then to wait again.
	ErrNewScope = errors.New("the model has not had a request from this scope")
	// ErrNoTarget means that the selector has lost the targets which the request had yet to try.
	ErrNoTarget = errors.New("the selector has no target left for this request")
)

// selection is the state of a request to a selector.
type selection struct {
	choice atomic.Pointer[Choice] // only the loop writes it

	// Only the loop accesses the remaining fields.
	Selection
	bucket     int      // see selector.Bucket
	previous   string   // see selector.Request
	tried      []string // targets that have failed the request
	failure    string   // the reason of the last of those, until the next is chosen
	queuedAt   work.Time
	hasMoved   bool
	firstModel string // see Choice.IsFirst
}

// Select makes the ticket that of a request to a selector. Call it before WaitForEngine, which then chooses the model.
func (t *Ticket) Select(s Selection) { t.selection = &selection{Selection: s} }

// Choice returns the request's present target, or nil if none has been chosen yet.
func (t *Ticket) Choice() *Choice { return t.selection.choice.Load() }

// PassOver reports that the present target has failed the request, as would those in ruledOut. The next WaitForEngine
// chooses among the others.
func (t *Ticket) PassOver(reason string, ruledOut ...string) {
	t.e.runInLoop(func() {
		s := t.selection
		s.tried, s.failure = append(append(s.tried, t.Choice().Name), ruledOut...), reason
		t.withdraw()
	})
}

// options lists the targets that may still answer. It reads the selector again, since a request of a batch may have
// waited for hours.
func (t *Ticket) options() selector.Request {
	s, all := t.selection, t.e.Catalogue()
	if m := all.Find(s.Selector.Name, ""); m != nil && m.IsSelector() {
		s.Selector = m
	}
	s.firstModel = s.FirstTarget(all).Name
	r := selector.Request{Order: selector.Order(s.Selector.Targets, s.Selector.Split, s.bucket), Previous: s.previous}
	r.Order = slices.DeleteFunc(r.Order, func(name string) bool {
		return s.FindTarget(all, name) == nil || slices.Contains(s.tried, name)
	})
	r.Patience, _ = s.Selector.ParsePatience() // The server has checked it.
	if t.arrival.Backlog {
		r.Patience = -1
	}
	return r
}

// selectTarget gives the request a target unless it has one, and reports whether it can be queued for that. Otherwise its
// owner has been told why not.
func (t *Ticket) selectTarget() bool {
	s, e := t.selection, t.e
	if (t.Choice() == nil || s.failure != "") && !t.choose() {
		t.respond(reply{err: ErrNoTarget})
		return false
	}
	base := e.models[t.arrival.Model]
	switch {
	case e.isUnready(t.Model):
		t.refuseStart(t.e.WhyUnready(t.Model))
	case s.StoresScopes && base != nil && t.isNewTo(base):
		t.withdraw()
		t.respond(reply{err: ErrNewScope})
	default:
		return true
	}
	return false
}

// identify finds the request's conversation, which decides its side of a split.
func (t *Ticket) identify() {
	s, e := t.selection, t.e
	s.Turn.Key = e.conversations.Identify(e.now(), s.Turn)
	s.bucket = selector.Bucket(s.Turn.Selector, s.Turn.Key)
	if t.arrival.Backlog { // A batch would push everybody's conversations out of the memory.
		s.Turn.Messages = 0
	}
	s.previous = e.conversations.Previous(e.now(), s.Turn)
}

// choose reports false if no target is left.
func (t *Ticket) choose() bool {
	s, e := t.selection, t.e
	var skipped []selector.Skip
	if failed := t.Choice(); failed == nil {
		t.identify()
	} else {
		skipped = []selector.Skip{{Target: failed.Name, Reason: s.failure}}
	}
	r := t.options()
	if len(r.Order) == 0 {
		return false
	}
	name := s.firstModel
	if s.failure != selector.Rejected || !slices.Contains(r.Order, name) {
		var passed []selector.Skip
		name, passed = selector.Choose(r, e.outlookOf)
		skipped = append(skipped, passed...)
	}
	return t.setTarget(name, r, skipped)
}

// setTarget changes the model of a ticket that is not queued. It reports false if that model has just been removed.
func (t *Ticket) setTarget(name string, r selector.Request, skipped []selector.Skip) bool {
	s, e, now := t.selection, t.e, t.e.now()
	m := s.FindTarget(e.Catalogue(), name)
	if m == nil {
		return false
	}
	others := slices.DeleteFunc(slices.Clone(r.Order), func(other string) bool { return other == name })
	next := &Choice{Target: Target{name, m}, IsFirst: name == s.firstModel, Others: others, Skipped: skipped}
	next.BySplit = t.Choice() == nil && name == r.Order[0] && !next.IsFirst
	next.States = e.withStates(t.Choice(), skipped)
	if before := t.Choice(); before != nil { // Each target is listed once, with its latest reason.
		isOutdated := func(old selector.Skip) bool {
			return old.Target == name || slices.ContainsFunc(skipped, func(x selector.Skip) bool { return x.Target == old.Target })
		}
		next.Skipped = append(slices.DeleteFunc(slices.Clone(before.Skipped), isOutdated), skipped...)
	}
	s.choice.Store(next)
	s.failure, s.queuedAt = "", now
	t.Model, t.arrival.Model, t.fellBack = m, m.EngineName(), false
	t.arrival.Movable = len(others) > 0 && r.Patience >= 0 && !s.hasMoved

	if !s.OnlyCounts {
		e.conversations.Record(now, s.Turn, name, m.IsRemote())
	}
	if isNew := !slices.Contains(r.Order, s.previous); isNew {
		e.wishes.Add(now, skipped, r.Patience)
	}
	return true
}

// withStates returns the States of an earlier choice, which may be nil, with those of further skips.
func (e *Endpoint) withStates(before *Choice, skipped []selector.Skip) map[selector.Skip]string {
	if before == nil && len(skipped) == 0 {
		return nil
	}
	states := map[selector.Skip]string{}
	if before != nil {
		maps.Copy(states, before.States)
	}
	for _, skip := range skipped {
		states[skip] = e.stateOfSkipped(skip)
	}
	return states
}

// stateOfSkipped says why a target was slow, and returns "" for any other skip.
func (e *Endpoint) stateOfSkipped(skip selector.Skip) string {
	m := e.Catalogue().FindTarget(skip.Target, "")
	switch {
	case skip.Reason != selector.Slow && skip.Reason != selector.Queued, m == nil, m.IsRemote():
		return ""
	case e.outlookOf(skip.Target).Awake:
		return "busy"
	case e.hasEngine(m.EngineName()):
		return string(phase.Asleep)
	}
	return string(phase.Cold)
}

// isUnready reports whether a model can neither start nor use an engine that it already has.
func (e *Endpoint) isUnready(m *resolve.Model) bool {
	return m.UnreadyReason != "" && (m.Base != "" || !e.hasEngine(m.Name))
}

func (e *Endpoint) outlookOf(target string) schedule.Outlook {
	return e.outlookBy(e.Scheduler.Outlook, target)
}

func (e *Endpoint) outlookBy(ask func(work.Time, string) schedule.Outlook, target string) schedule.Outlook {
	m := e.Catalogue().FindTarget(target, "")
	if m == nil || e.isUnready(m) {
		return schedule.Outlook{Wait: math.MaxInt64, Failing: true}
	}
	if r := e.Catalogue().Remote(m.Name); r != nil {
		return r.Outlook(time.Now())
	}
	return e.withHolds(m.EngineName(), ask(e.now(), m.EngineName()))
}

// moveQueued gives other targets to the requests that selector.Move picks, oldest first. It runs every watchInterval.
func (e *Endpoint) moveQueued() {
	var queued []*Ticket
	for _, t := range e.tickets { // map order is irrelevant: sorted below
		if t.selection != nil && !t.selection.hasMoved && t.isWaiting() {
			queued = append(queued, t)
		}
	}
	slices.SortFunc(queued, func(a, b *Ticket) int { return cmp.Compare(a.arrival.Request, b.arrival.Request) })
	known := map[string]schedule.Outlook{}
	outlookOf := func(target string) schedule.Outlook {
		if _, ok := known[target]; !ok {
			known[target] = e.outlookOf(target)
		}
		return known[target]
	}
	for _, t := range queued {
		if e.tickets[t.arrival.Request] == nil || !t.isWaiting() { // An earlier move has had it refused or dispatched.
			continue
		}
		s, r, present := t.selection, t.options(), t.Choice().Name
		if name, reason := selector.Move(r, present, e.now().Sub(s.queuedAt), outlookOf); name != "" {
			t.move(name, r, selector.Skip{Target: present, Reason: reason})
			clear(known)
		}
	}
}

// move gives a waiting request another target, unless its hold has just ended.
func (t *Ticket) move(name string, r selector.Request, left selector.Skip) {
	isHeld := t.worker != nil && t.engineDelivered
	if isHeld && !t.EndHold(ErrMoved) {
		return
	}
	t.withdraw()
	t.selection.hasMoved = true
	t.setTarget(name, r, []selector.Skip{left})
	if !isHeld {
		t.queue()
	}
}

// grantWish loads a target that new conversations have passed over, if its time has come. It runs every watchInterval.
func (e *Endpoint) grantWish() {
	name := e.wishes.Due(e.now(), func(target string) schedule.Outlook { return e.outlookBy(e.control.OutlookWithPool, target) })
	m := e.Catalogue().FindTarget(name, "")
	if name == "" || m == nil {
		return
	}
	t := e.NewTicket(m, event.RequestArrived{IsLoadCommand: true, KeepsBackoff: true})
	t.queue()
	go func() {
		_, _ = t.await(e.ctx) // A failure shows in the model's status.
		t.Finish()
	}()
}

// dropWishes forgets the wishes for the models that no selector of a catalogue names.
func (e *Endpoint) dropWishes(c *Catalogue) {
	e.wishes.Drop(func(target string) bool {
		return !slices.ContainsFunc(c.All, func(m *resolve.Model) bool { return m.IsSelector() && slices.Contains(m.AllTargets(), target) })
	})
}
