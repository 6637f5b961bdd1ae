package endpoint

import (
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// A scope is a set of callers who share a prefix cache. An engine that takes no salt runs as its command says only while one
// scope calls it. The model then gets a launch that keeps scopes apart; see ../openai/DESIGN.md.

// CacheSalt is the field of a request that selects its part of the prefix cache.
const CacheSalt = "cache_salt"

// Separation is how an engine keeps scopes apart. It ends the engine's launch, because an adopted engine reports nothing else.
type Separation string

// These are the separations.
const (
	Bare     Separation = ""         // it serves one scope
	Marked   Separation = "marked"   // each chat begins with its tenant's mark
	Steered  Separation = "separate" // it has no cache in RAM, and each tenant is kept to its own slots; see package slots
	Uncached Separation = "uncached" // it has no prefix cache
)

// Launch is the parts of Model.Launch.
type Launch struct {
	ID         string // see Model.LaunchID
	Epoch      int    // see Scopes. It is 0 if the engine is safe for everybody.
	Separation Separation
}

// ParseLaunch is the inverse of Launch.String.
func ParseLaunch(text string) (l Launch) {
	parts := strings.Split(text, "-")
	l.ID = parts[0]
	for _, part := range parts[1:] {
		if n, err := strconv.Atoi(part); err == nil {
			l.Epoch = n
		} else {
			l.Separation = Separation(part)
		}
	}
	return l
}

func (l Launch) String() string {
	text := l.ID
	if l.Epoch > 0 {
		text += "-" + strconv.Itoa(l.Epoch)
	}
	if l.Separation != Bare {
		text += "-" + string(l.Separation)
	}
	return text
}

// DecidesCacheSalt reports whether the model's definition sets or strips the salt, and so shares a cache on purpose.
func (m *Model) DecidesCacheSalt() bool {
	_, isSet := m.SetParams[CacheSalt]
	return isSet || slices.Contains(m.StripParams, CacheSalt)
}

// Separate changes the launch to the one that the model's Scopes need.
func (m *Model) Separate(kind engine.Kind) {
	s, l := m.Scopes, Launch{ID: m.Launch}
	switch {
	case !s.Several:
		l.Epoch = s.Epoch
	case kind.Isolation.NoRAMCache == "":
		if m.CachesPooling {
			l.Separation = Uncached
			m.Command = append(slices.Clip(m.Command), kind.Isolation.NoPrefixCache)
		}
	case s.KnowsTemplate(l.ID) && !s.CannotMark(l.ID) && !s.SeveralUnmarked:
		l.Epoch, l.Separation = s.Epoch, Marked
		flags, env, file := kind.WithMarks(m.Command, s.template(l.ID))
		m.Command, m.Env, m.Texts = slices.Concat(m.Command, flags), slices.Concat(m.Env, env), slices.Concat(m.Texts, file)
	default:
		l.Separation = Steered
		m.Env = append(slices.Clip(m.Env), kind.Isolation.NoRAMCache)
	}
	m.Launch = l.String()
}

func separatesSlots(launch string) bool { return ParseLaunch(launch).Separation == Steered }

// Admits reports whether one of the model's engines may get a call that has been recorded. Its present launch always may.
func (m *Model) Admits(engineKind string, l Launch, c Call) bool {
	s := m.Scopes
	kind, _ := engine.Find(engineKind) // An unknown kind does not start.
	hasSlots := kind.Isolation.NoRAMCache != ""
	takesSalt := !hasSlots && (!m.CachesPooling || kind.Isolation.NoPrefixCache == "")
	switch {
	case m.SharesCache, !m.usesCache(s, c), takesSalt, l.Separation == Steered, l.Separation == Uncached:
		return true
	case l.Epoch != s.Epoch:
		return false
	case !hasSlots:
		return !s.Several || s.First == c.Scope
	case l.Separation == Marked && !c.Unmarked:
		return !s.CannotMark(l.ID)
	case c.Tagged:
		return true
	case s.imitates(c):
		return false
	case l.Separation == Marked:
		return m.unmarkedOwner(s) == c.Tenant
	}
	return s.First == c.Tenant
}

// errOtherScope has a request queued again, because its engine holds another scope's prompts.
var errOtherScope = errors.New("the engine's cache is another scope's")

// mustAvoid reports whether an engine that is being replaced must not get the request. The ticket's owner checks the engine
// that it gets once more, because the record may have changed meanwhile.
func (t *Ticket) mustAvoid(s *engineSlot) bool {
	m := t.e.models[t.arrival.Model]
	return m != nil && m.TracksScopes && s.Launch != m.Launch && !m.Admits(s.Kind, ParseLaunch(s.Launch), t.Sender.Call)
}

// mustAvoidAny reports whether the request must avoid any of its model's engines.
func (t *Ticket) mustAvoidAny() bool {
	if m := t.e.models[t.arrival.Model]; m == nil || !m.TracksScopes {
		return false
	}
	for _, l := range t.e.workers { // map order is irrelevant: any will do
		for name, s := range l.slots { // map order is irrelevant: any will do
			if event.ModelOf(name) == t.arrival.Model && t.mustAvoid(s) {
				return true
			}
		}
	}
	return false
}

// isNewTo reports whether a request to a selector must be recorded before it is queued for a target. Whether an operator's is
// tagged depends on the target, so that is left to the ticket's owner.
func (t *Ticket) isNewTo(m *Model) bool {
	c := t.Sender.Call
	c.Scope = t.Scope
	return (c.Tenant != Operators || !m.MarksChats) && m.MustRecord(c)
}

// SetCall replaces Sender.Call for the next WaitForEngine.
func (t *Ticket) SetCall(c Call) { t.e.runInLoop(func() { t.Sender.Call = c }) }

// Launches returns the launch of each engine, by Engine.Instance.
func (e *Endpoint) Launches() map[string]Launch {
	all := map[string]Launch{}
	e.runInLoopAndWait(func() {
		for _, l := range e.workers { // map order is irrelevant: a map
			for _, s := range l.slots { // map order is irrelevant: a map
				all[s.instance] = ParseLaunch(s.Launch)
			}
		}
	})
	return all
}
