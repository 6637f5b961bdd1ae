package endpoint

import (
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/remote"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/selector"
)

// The scheduler knows nothing of a remote model, and its requests wait in no queue. Their tickets are kept only so that
// operators can see and end them.

// connectRemotes gives each remote model of a new catalogue its client. One that has not changed keeps its own.
func (e *Endpoint) connectRemotes(c, before *Catalogue) {
	c.remotes = map[string]*remote.Remote{}
	for _, m := range c.All {
		if !m.IsRemote() {
			continue
		}
		r := before.remotes[m.Name]
		if r == nil || !r.Serves(m.ModelSpec) {
			r = remote.New(m.ModelSpec, e.ReadSecrets, e.Log)
			r.Refresh()
		}
		c.remotes[m.Name] = r
	}
}

// Remote returns the client of the model of that name, or nil unless that is remote.
func (c *Catalogue) Remote(name string) *remote.Remote { return c.remotes[name] }

// sendOut is queue for a remote model. The request may have waited for hours in a batch, so its model is looked up again.
func (t *Ticket) sendOut() {
	e, all := t.e, t.e.Catalogue()
	t.withdraw()
	m, r := all.Find(t.Model.Name, ""), all.Remote(t.Model.Name)
	if r == nil || t.Model.IsFor(t.arrival.Tenant) && !m.IsFor(t.arrival.Tenant) {
		t.refuse(work.NotFoundf("model %s was removed or closed while this request waited", t.Model.Name))
		return
	}
	t.worker, t.engineDelivered = nil, true
	t.buffering.Store(false)
	t.isRemote.Store(true)
	e.sentOut[t.arrival.Request] = t
	t.respond(reply{engine: Engine{Remote: r, WhyRemote: t.whyRemote()}})
}

// whyRemote returns apitype.ModelRequest.WentOut, which the best target that was skipped decides.
func (t *Ticket) whyRemote() string {
	if t.selection == nil || len(t.Choice().Skipped) == 0 {
		return apitype.OutRequested
	}
	switch skip := t.Choice().Skipped[0]; {
	case skip.Reason != selector.Slow && skip.Reason != selector.Queued:
		return apitype.OutFailing
	case t.e.outlookOf(skip.Target).Awake:
		return apitype.OutFull
	}
	return apitype.OutCold
}

// allTickets yields the tickets that the scheduler has, and those that have gone out.
func (e *Endpoint) allTickets(yield func(*Ticket) bool) {
	for _, tickets := range []map[event.RequestID]*Ticket{e.tickets, e.sentOut} {
		for _, t := range tickets { // map order is irrelevant: callers count or sort them
			if !yield(t) {
				return
			}
		}
	}
}
