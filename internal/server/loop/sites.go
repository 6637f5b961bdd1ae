package loop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/freeze"
)

// want sends the engine's desired state to a site.
func (h *Host) want(ctx context.Context, w work.Want) {
	s := h.cfg.Sites[w.Site]
	if s == nil && !w.Do.OfSlices() && len(h.cfg.Sites) == 1 { // The driver has changed, but processes started earlier still run on this machine.
		for _, s = range h.cfg.Sites { // There is exactly one.
		}
	}
	if s == nil {
		h.background.Go(func() { // The writer must not block on its own inbox.
			ears{h, ctx, w.Site}.Failed(w, fmt.Errorf("site %s is not served here", w.Site))
		})
		return
	}
	if w.Do == work.Start {
		w.Env = h.traced(w)
	}
	if err := s.Want(w); err != nil { // The command is stale, so the engine needs no reply.
		h.cfg.Log.Warn("a site rejected a command", "site", w.Site, "err", err)
	}
}

// unserved returns the hosts that are marked up although their site is no longer configured, by site. An example
// is the fake hosts from before the NVIDIA driver was installed.
func (h *Host) unserved() map[string][]string {
	out := map[string][]string{}
	h.Read(func(e *engine.Engine) {
		for _, x := range e.Hosts() {
			if site := x.Info.Driver; x.Up && h.cfg.Sites[site] == nil {
				out[site] = append(out[site], x.Info.Name)
			}
		}
	})
	return out
}

// traced returns the TRACEPARENT variable that links a program's spans to its task's trace, unless the task sets
// its own.
func (h *Host) traced(w work.Want) []string {
	trace := w.Spec.Trace
	if h.cfg.Trace != nil {
		trace = h.cfg.Trace(w.Owner.Task, w.Owner.Epoch, trace)
	}
	const name = "TRACEPARENT="
	if trace == "" || slices.ContainsFunc(w.Spec.Env, func(kv string) bool { return strings.HasPrefix(kv, name) }) {
		return nil
	}
	return []string{name + trace}
}

// ears converts a site's reports to events.
type ears struct {
	h    *Host
	ctx  context.Context //nolint:containedctx // ends when the loop stops
	site string
}

var (
	_ site.Reports         = ears{}
	_ site.ActivityReports = ears{}
)

// Saw implements site.Reports.
func (e ears) Saw(inv driver.Inventory) { e.seen(Inventory(e.site, inv)) }

// Used implements site.Reports.
func (e ears) Used(samples []driver.Sample, since time.Duration) {
	e.h.samples.Store(e.site, samples)
	e.h.state.SetSamples(e.h.Samples())
	e.h.viewStale.Store(true)
	e.seen(used(samples, since))
}

// MayPark implements site.ActivityReports.
func (e ears) MayPark(o work.Owner) (may bool) {
	e.h.Read(func(x *engine.Engine) { may = x.MayParkIdle(o.Task) })
	return may
}

// Active implements site.ActivityReports.
func (e ears) Active(o work.Owner, waiting string) {
	e.h.post(e.ctx, engine.Activity{Task: o.Task, Epoch: o.Epoch, Waiting: waiting})
}

// Runs implements site.Reports.
func (e ears) Runs(owners []work.Owner) {
	e.h.post(e.ctx, engine.ProcessesSeen{Site: e.site, Owners: owners})
}

// Done implements site.Reports.
func (e ears) Done(w work.Want, devices []string) {
	if ev := engine.Done(w, devices); ev != nil {
		e.h.post(e.ctx, ev)
	}
}

// Progress implements site.Reports.
func (e ears) Progress(w work.Want, what string) {
	e.h.post(e.ctx, engine.Progress{Owner: w.Owner, What: text(what)})
}

// Failed implements site.Reports.
func (e ears) Failed(w work.Want, err error) {
	if e.ctx.Err() != nil {
		return
	}
	e.h.cfg.Log.Warn("a site command failed", "site", e.site, "do", w.Do, "owner", w.Owner.String(), "err", err)
	if errors.Is(err, freeze.ErrElsewhere) {
		e.h.post(e.ctx, engine.ResumeRefused{Owner: w.Owner, Err: text(err.Error())})
		return
	}
	e.h.post(e.ctx, engine.Failed(w, text(err.Error())))
}

// seen applies a periodic report synchronously. Otherwise a site that polls faster than the engine runs would fill
// the inbox with stale reports.
func (e ears) seen(ev engine.Event) {
	if _, err := e.h.Do(e.ctx, ev); err != nil && e.ctx.Err() == nil {
		e.h.cfg.Log.Warn("a site's report was rejected", "site", e.site, "err", err)
	}
}

// Ended implements site.Reports. It returns once the exit is durable.
func (e ears) Ended(o work.Owner, _ int, x work.Exit) error {
	_, err := e.h.Do(e.ctx, engine.ProcessExited{Owner: o, Exit: x})
	return err
}

// text makes a driver's message safe to store in the journal.
func text(s string) string { return strings.ToValidUTF8(s, "?") }

// used converts utilisation samples to an event, grouped by task.
func used(samples []driver.Sample, took time.Duration) engine.Usage {
	var u engine.Usage
	for _, s := range samples {
		u.Samples = append(u.Samples, engine.UsageSample{Owner: s.Owner, For: took, Compute: s.Compute, MemMiB: s.MemMiB})
	}
	slices.SortStableFunc(u.Samples, func(a, b engine.UsageSample) int {
		return cmp.Or(cmp.Compare(a.Owner.Task, b.Owner.Task), cmp.Compare(a.Owner.Epoch, b.Owner.Epoch), a.Owner.Member-b.Owner.Member)
	})
	return u
}

// Inventory converts a site's inventory to an event.
func Inventory(site string, inv driver.Inventory) engine.Inventory {
	ev := engine.Inventory{Driver: site, Part: inv.Part, Away: inv.Away, Models: inv.Models, Hosts: inv.Hosts}
	for _, v := range inv.Verdicts {
		ev.Verdicts = append(ev.Verdicts, engine.Verdict{ID: v.GPUID, Do: v.Do, Why: text(v.Why), Mend: text(v.Mend)})
	}
	for _, f := range inv.Faults {
		ev.Faults = append(ev.Faults, engine.Fault{ID: f.GPUID, At: work.TimeOf(f.At), Owner: f.Owner, Code: text(f.Code), What: text(f.What)})
	}
	for _, p := range inv.Parts {
		ev.Parts = append(ev.Parts, engine.SeenPart{Host: p.Host, Owner: p.Owner})
	}
	return ev
}

// Samples returns the newest samples of each site. They must not be changed.
func (h *Host) Samples() (all [][]driver.Sample) {
	for _, samples := range h.samples.Range {
		all = append(all, samples.([]driver.Sample)) //nolint:forcetypeassert
	}
	return all
}
