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

// sendCommand sends the engine's desired state to a site: the backend, on this machine or on Kubernetes, that allocates
// GPUs and runs tasks.
func (l *Loop) sendCommand(ctx context.Context, command work.Command) {
	s := l.cfg.Sites[command.Site]
	// After a change of driver, as from fake to real GPUs, a command may name a site that no longer exists. That site's
	// processes still run on this machine, so commands about processes go to the only site that there is.
	if s == nil && !command.Action.AppliesToSlices() && len(l.cfg.Sites) == 1 {
		for _, s = range l.cfg.Sites { // The empty loop assigns the map's only value to s.
		}
	}
	if s == nil {
		l.background.Go(func() { // The writer must not block on its own inbox.
			siteReporter{l, ctx, command.Site}.Failed(command, fmt.Errorf("site %s is not served here", command.Site))
		})
		return
	}
	if command.Action == work.Start {
		command.Env = l.traceEnv(command)
	}
	if err := s.EnqueueCommand(command); err != nil { // The command is stale, so the engine needs no reply.
		l.cfg.Log.Warn("a site rejected a command", "site", command.Site, "err", err)
	}
}

// orphanedHosts returns the hosts that are marked up although their site is no longer configured, by site. An example
// is the fake hosts from before the NVIDIA driver was installed.
func (l *Loop) orphanedHosts() map[string][]string {
	out := map[string][]string{}
	l.Inspect(func(e *engine.Engine) {
		for _, host := range e.Hosts() {
			if site := host.Info.Driver; host.Up && l.cfg.Sites[site] == nil {
				out[site] = append(out[site], host.Info.Name)
			}
		}
	})
	return out
}

// traceEnv returns the TRACEPARENT variable that links a program's spans to its task's trace, unless the task sets
// its own.
func (l *Loop) traceEnv(command work.Command) []string {
	trace := command.Spec.Trace
	if l.cfg.Trace != nil {
		trace = l.cfg.Trace(command.Owner.Task, command.Owner.Epoch, trace)
	}
	const name = "TRACEPARENT="
	if trace == "" || slices.ContainsFunc(command.Spec.Env, func(kv string) bool { return strings.HasPrefix(kv, name) }) {
		return nil
	}
	return []string{name + trace}
}

// siteReporter converts a site's reports to events.
type siteReporter struct {
	loop *Loop
	ctx  context.Context // ends when the loop stops
	site string
}

var (
	_ site.Reports         = siteReporter{}
	_ site.ActivityReports = siteReporter{}
)

// ReportInventory implements site.Reports.
func (r siteReporter) ReportInventory(inv driver.Inventory) { r.applyReport(Inventory(r.site, inv)) }

// ReportUsage implements site.Reports.
func (r siteReporter) ReportUsage(samples []driver.Sample, interval time.Duration) {
	r.loop.samples.Store(r.site, samples)
	r.loop.state.SetSamples(r.loop.latestSamples())
	r.loop.state.Use.Add(time.Now(), interval, samples)
	r.loop.viewStale.Store(true)
	r.applyReport(usageEvent(samples, interval))
}

// MayPark implements site.ActivityReports.
// It reports whether the task may be suspended when it is idle.
func (r siteReporter) MayPark(o work.Owner) (may bool) {
	r.loop.Inspect(func(x *engine.Engine) { may = x.MayParkIdle(o.Task) })
	return may
}

// WaitsForJob implements site.ActivityReports.
func (r siteReporter) WaitsForJob(o work.Owner) (waits bool) {
	r.loop.Inspect(func(x *engine.Engine) { waits = x.WakeIsBlocked(o.Task) })
	return waits
}

// ReportActivity implements site.ActivityReports.
// The program is in use even if its GPUs are idle. If it is suspended, wakeReason describes the pending request.
func (r siteReporter) ReportActivity(o work.Owner, wakeReason string) {
	r.post(engine.Activity{Task: o.Task, Epoch: o.Epoch, PendingRequest: wakeReason})
}

// ReportPrograms implements site.Reports. It tells the engine which task members have processes at the site.
func (r siteReporter) ReportPrograms(owners []work.Owner) {
	r.post(engine.ProcessesSeen{Site: r.site, Owners: owners})
}

// Done implements site.Reports.
func (r siteReporter) Done(command work.Command, devices []string) {
	if ev := engine.SuccessEvent(command, devices); ev != nil {
		r.post(ev)
	}
}

// Progress implements site.Reports.
func (r siteReporter) Progress(command work.Command, status string) {
	r.post(engine.Progress{Owner: command.Owner, Message: validUTF8(status)})
}

// Failed implements site.Reports.
func (r siteReporter) Failed(command work.Command, err error) {
	if r.ctx.Err() != nil {
		return
	}
	r.loop.cfg.Log.Warn("a site command failed", "site", r.site, "do", command.Action, "owner", command.Owner.String(), "err", err)
	if errors.Is(err, freeze.ErrCannotMove) { // The suspended process can resume only on its original GPUs.
		r.post(engine.ResumeRefused{Owner: command.Owner, Err: validUTF8(err.Error())})
		return
	}
	r.post(engine.FailureEvent(command, validUTF8(err.Error())))
}

// applyReport applies a periodic report synchronously. Otherwise a site that polls faster than the engine runs would
// fill the inbox with stale reports.
func (r siteReporter) applyReport(ev engine.Event) {
	if _, err := r.loop.Apply(r.ctx, ev); err != nil && r.ctx.Err() == nil {
		r.loop.cfg.Log.Warn("a site's report was rejected", "site", r.site, "err", err)
	}
}

// Ended implements site.Reports. It returns once the exit is durable.
func (r siteReporter) Ended(o work.Owner, exit work.Exit) error {
	_, err := r.loop.Apply(r.ctx, engine.ProcessExited{Owner: o, Exit: exit})
	return err
}

// validUTF8 makes a driver's message safe to store in the journal.
func validUTF8(s string) string { return strings.ToValidUTF8(s, "?") }

// usageEvent converts utilisation samples to an event, grouped by task.
func usageEvent(samples []driver.Sample, interval time.Duration) (u engine.Usage) {
	for _, s := range samples {
		u.Samples = append(u.Samples, engine.UsageSample{Owner: s.Owner, Period: interval, Compute: s.Compute, MemMiB: s.MemMiB})
	}
	slices.SortStableFunc(u.Samples, func(a, b engine.UsageSample) int {
		return cmp.Or(cmp.Compare(a.Owner.Task, b.Owner.Task), cmp.Compare(a.Owner.Epoch, b.Owner.Epoch), a.Owner.Member-b.Owner.Member)
	})
	return u
}

// Inventory converts a site's inventory to an event.
func Inventory(site string, inv driver.Inventory) engine.Inventory {
	ev := engine.Inventory{Site: site, Partial: inv.Partial, Unreachable: inv.Unreachable, Models: inv.Models, Hosts: inv.Hosts}
	for _, v := range inv.Verdicts { // GPUs that the driver wants cordoned, drained or marked as broken
		ev.Verdicts = append(ev.Verdicts, engine.Verdict{
			GPUID:  v.GPUID,
			Action: v.Action,
			Reason: validUTF8(v.Reason),
			Remedy: validUTF8(v.Remedy),

			ForeignMiB: v.ForeignMiB,
			External:   v.External,
			Excluded:   v.Excluded,
			HostFaults: v.HostFaults,
			Precaution: v.Precaution,
		})
	}
	for _, f := range inv.Faults {
		ev.Faults = append(ev.Faults, engine.Fault{
			GPUID:       f.GPUID,
			At:          work.TimeOf(f.At),
			Owner:       f.Owner,
			Code:        validUTF8(f.Code),
			Description: validUTF8(f.Description),
		})
	}
	for _, p := range inv.Parts { // the gang members' allocations that exist on the hosts
		ev.Parts = append(ev.Parts, engine.ObservedPart{Host: p.Host, Owner: p.Owner})
	}
	return ev
}

// latestSamples returns the newest samples of each site. They must not be changed.
func (l *Loop) latestSamples() (all [][]driver.Sample) {
	for _, samples := range l.samples.Range {
		all = append(all, samples.([]driver.Sample))
	}
	return all
}

func (r siteReporter) post(ev engine.Event) { r.loop.post(r.ctx, ev) }
