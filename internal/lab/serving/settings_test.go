package serving

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// settingsRun plays a draw. It sits between the cluster and the controller, and refuses requests as the endpoint does.
type settingsRun struct {
	*pool
	draw        *settingsDraw
	definitions []event.Model

	queued     []*request
	watchAt    work.Time
	failedAt   map[*request]work.Time
	dispatches map[*request]dispatch
	metLoad    map[*request]bool
	grew       map[*simEngine]bool // it ended for its own model's KV cache
	shutOut    map[*request]bool
	stoppedFor map[string]work.Time // when an engine last ended for a model
	jobStarted work.Time

	failedAmidAnswers, failedBesideLongAnswer int // requests that checkServed has excused
}

func newSettingsRun(d *settingsDraw) *settingsRun {
	r := &settingsRun{
		pool: newPool(d.traffic, d.GPUs, d.costs, teamObjectives), draw: d,
		failedAt: map[*request]work.Time{}, shutOut: map[*request]bool{}, stoppedFor: map[string]work.Time{},
		dispatches: map[*request]dispatch{}, metLoad: map[*request]bool{}, grew: map[*simEngine]bool{},
	}
	r.definitions = r.inbox[0].(event.ModelsChanged).All
	r.inbox = nil
	r.sched = r
	for _, m := range d.models {
		for _, at := range slices.Compact([]time.Duration{m.addedAt, m.pinnedAt}) {
			r.after(leadIn+at, func() { r.post(event.ModelsChanged{All: d.catalogueAt(at, r.definitions)}) })
		}
	}
	if d.jobAt > 0 {
		r.jobLength = func(*work.Spec) time.Duration {
			r.jobStarted = r.now
			return settingsJob
		}
		job := work.Spec{Tenant: "user", Pool: poolName, Priority: work.Normal, Command: []string{"train"}, Request: work.Request{GPUs: 1}}
		r.apply(engine.SetTenant{Tenant: work.Tenant{Name: job.Tenant}})
		r.applyAfter(leadIn+d.jobAt, engine.Submit{Spec: job})
	}
	return r
}

func (r *settingsRun) Next() work.Time {
	if len(r.queued) == 0 {
		return r.control.Next()
	}
	return earliest(r.control.Next(), r.watchAt)
}

func (r *settingsRun) Step(now work.Time, ev event.Event) []event.Command {
	out := r.control.Step(now, ev)
	if x, ok := ev.(event.RequestArrived); ok {
		r.queued = append(r.queued, r.requests[x.Request])
		r.noteArrival(r.requests[x.Request])
	}
	for _, c := range out {
		switch c := c.(type) {
		case event.DispatchRequest:
			r.noteDispatch(now, c)
			r.queued = without(r.queued, r.requests[c.Request])
		case event.RejectRequest:
			r.queued = without(r.queued, r.requests[c.Request])
			r.failedAt[r.requests[c.Request]] = now
		case event.Transition:
			if c.Phase == phase.Stopped {
				r.stoppedFor[c.ForModel] = now
			}
			if c.Phase == phase.Stopping && c.Code == event.Resized && c.ForModel == event.ModelOf(c.EngineName) {
				r.grew[r.workers[c.Worker].engines[c.EngineName]] = true
			}
		}
	}
	if now >= r.watchAt && len(out) == 0 && len(r.inbox) <= 1 {
		r.watchAt = now.Add(time.Second)
		r.refuseShutOut()
	}
	return out
}

func (r *settingsRun) refuseShutOut() {
	isShutOut := map[int]bool{}
	for _, req := range r.queued {
		if _, known := isShutOut[req.Model]; !known {
			m := r.definitions[req.Model]
			isShutOut[req.Model] = m.QueueTimeout == 0 && r.control.WhyShutOut(m.Name).Final
		}
		if isShutOut[req.Model] && !req.finished {
			r.shutOut[req] = true
			r.failedAt[req] = r.now
			r.abort(req)
		}
	}
	r.queued = slices.DeleteFunc(r.queued, func(req *request) bool { return req.finished })
}

func (r *settingsRun) endOf(failed *request) work.Time {
	return cmp.Or(r.failedAt[failed], failed.arrival.Add(ClientTimeout))
}

// metJob reports whether the job had a GPU, or was getting one, while a failed request waited.
func (r *settingsRun) metJob(req *request) bool {
	return r.jobStarted != 0 && r.endOf(req) >= epoch.Add(leadIn+r.draw.jobAt) && req.arrival <= r.jobStarted.Add(settingsJob+grantTime)
}

// checkServed allows a model to fail requests only while it answers others, as under overload. With a wait timeout of its
// own, it may also fail them for less time than a client waits.
func (r *settingsRun) checkServed(model int, from work.Time, yieldsToJob bool) string {
	var answers []work.Time
	for _, req := range r.requests {
		if req.Model == model && req.generated > 0 {
			answers = append(answers, req.lastToken)
		}
	}
	slices.Sort(answers)
	var failingSince work.Time
	for _, req := range r.requests {
		if req.Model != model || req.arrival < from {
			continue
		}
		next, _ := slices.BinarySearch(answers, req.arrival)
		answersOthers := next < len(answers) && answers[next] <= r.endOf(req).Add(time.Minute) && !r.shutOut[req]
		switch {
		case req.generated > 0 || yieldsToJob && r.metJob(req):
		case r.metLongAnswer(req):
			r.failedBesideLongAnswer++
		case answersOthers:
			r.failedAmidAnswers++
		default:
			failingSince = cmp.Or(failingSince, req.arrival)
			if r.definitions[model].QueueTimeout == 0 || req.arrival.Sub(failingSince) > ClientTimeout {
				return fmt.Sprintf("a model that fits was not served: %d at %s", model, sinceTraffic(failingSince))
			}
			continue
		}
		failingSince = 0
	}
	return ""
}

func sinceTraffic(at work.Time) time.Duration { return (at.Sub(epoch) - leadIn).Round(time.Second) }

// checkRefused judges a model that cannot fit, once the pins have had the time to start.
func (r *settingsRun) checkRefused(model int) string {
	settled := epoch.Add(leadIn + lastChange + ClientTimeout)
	if r.stoppedFor[engineName(model)] > settled {
		return fmt.Sprint("an engine ended for a model that cannot fit: ", model)
	}
	for _, req := range r.requests {
		mayWait := r.definitions[model].QueueTimeout > 0 || r.metJob(req)
		if req.Model != model || req.arrival < settled || req.generated > 0 || mayWait {
			continue
		}
		if r.endOf(req).Sub(req.arrival) > 15*time.Second {
			return fmt.Sprintf("a model that cannot fit was not refused: %d at %s", model, sinceTraffic(req.arrival))
		}
	}
	return ""
}

// checkWarnings compares the verdicts with what models add and models set warn of.
func (d *settingsDraw) checkWarnings(verdicts []verdict) string {
	var shares []layout.Share
	for i, m := range d.traffic.Models {
		least := float64(d.leastMiB(i)) / float64(cost.Usable(d.costs.deviceMiB()))
		shares = append(shares, layout.Share{Width: m.devices(), Least: least, Pinned: m.pinnedCopies()})
	}
	for i, warns := range layout.LacksRoom(shares, d.GPUs) {
		if verdicts[i] != mayFit && warns != (verdicts[i] == cannotFit) {
			return fmt.Sprint("a warning is wrong: ", i)
		}
	}
	return ""
}

// violation plays the draw, and returns the properties that it breaks, or "".
func (r *settingsRun) violation() string {
	d, invariants := r.draw, watchInvariants(r.pool)
	invariants.minimumFrom = epoch.Add(leadIn + lastChange + time.Minute)
	if s := r.run(); s.EndedEarly || s.Overcommits > 0 {
		return "it is stuck or out of memory"
	}
	verdicts, besideJob := d.verdicts(d.GPUs), d.verdicts(d.GPUs-1)
	all := []string{invariants.violation, d.checkWarnings(verdicts)}
	for i, v := range verdicts {
		all = append(all, r.checkPinWaits(i))
		switch {
		case v == mustFit:
			all = append(all, r.checkServed(i, 0, besideJob[i] != mustFit))
		case v == cannotFit:
			all = append(all, r.checkRefused(i))
		case d.traffic.Models[i].pinnedCopies() > 0: // Among too many pins, one that has answered keeps answering.
			pinnedAt := epoch.Add(leadIn + d.models[i].pinnedAt)
			isAnswer := func(req *request) bool { return req.Model == i && req.arrival > pinnedAt && req.generated > 0 }
			if first := slices.IndexFunc(r.requests, isAnswer); first >= 0 {
				all = append(all, r.checkServed(i, r.requests[first].lastToken, false /* yieldsToJob */))
			}
		}
	}
	return violations(all...)
}

// TestSettingsCompose draws the settings of models together, and judges by what clients get. GPUPOOL_SEED selects other
// draws, and GPUPOOL_RUNS their number.
func TestSettingsCompose(t *testing.T) {
	t.Parallel()
	n := 8
	if !testing.Short() {
		n = 300
		hosttest.Long(t)
	}
	seeds, counts := drawnSeeds(t, n), map[string]int{}
	var amidAnswers, besideLongAnswers int
	for _, seed := range seeds {
		d := drawSettings(seed)
		r := newSettingsRun(d)
		judge(t, seed, r.violation(), d)
		for i, v := range d.verdicts(d.GPUs) {
			counts[[]string{"may-fit", "must-fit", "cannot-fit"}[v]]++
			counts["two-GPU"] += d.traffic.Models[i].devices() - 1
			for _, flag := range d.models[i].flags {
				counts[flag]++
			}
		}
		if r.jobStarted != 0 {
			counts["jobs"]++
		}
		counts["requests"] += len(r.requests)
		counts["good"] += r.good
		amidAnswers, besideLongAnswers = amidAnswers+r.failedAmidAnswers, besideLongAnswers+r.failedBesideLongAnswer
	}
	t.Logf("%d draws: %v", len(seeds), counts)
	useCounted(t, "failures-amid-answers", amidAnswers)
	useCounted(t, "failures-beside-long-answers", besideLongAnswers)
}
