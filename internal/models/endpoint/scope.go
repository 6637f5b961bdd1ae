package endpoint

import (
	"errors"

	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

func separatesSlots(launch string) bool {
	return cachescope.ParseLaunch(launch).Separation == cachescope.Steered
}

// errOtherScope has a request queued again, because its engine holds another scope's prompts.
var errOtherScope = errors.New("the engine's cache is another scope's")

// mustAvoid reports whether an engine that is being replaced must not get the request. The ticket's owner checks the engine
// that it gets once more, because the record may have changed meanwhile.
func (t *Ticket) mustAvoid(s *engineSlot) bool {
	m := t.e.models[t.arrival.Model]
	return m != nil && m.TracksScopes && s.Launch != m.Launching.Launch && !m.Admits(s.Kind, cachescope.ParseLaunch(s.Launch), t.Sender.Call)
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
func (t *Ticket) isNewTo(m *resolve.Model) bool {
	c := t.Sender.Call
	c.Scope = t.Scope
	return (c.Tenant != cachescope.Operators || !m.MarksChats) && m.MustRecord(c)
}

// SetCall replaces Sender.Call for the next WaitForEngine.
func (t *Ticket) SetCall(c cachescope.Call) { t.e.runInLoop(func() { t.Sender.Call = c }) }

// Launches returns the launch of each engine, by Engine.Instance.
func (e *Endpoint) Launches() map[string]cachescope.Launch {
	all := map[string]cachescope.Launch{}
	e.runInLoopAndWait(func() {
		for _, l := range e.workers { // map order is irrelevant: a map
			for _, s := range l.slots { // map order is irrelevant: a map
				all[s.instance] = cachescope.ParseLaunch(s.Launch)
			}
		}
	})
	return all
}
