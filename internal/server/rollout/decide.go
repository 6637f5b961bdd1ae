package rollout

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A rollout changes the mode of pools one step at a time. Each pool is measured for one period in its old mode (the
// baseline), and for one in the new mode (the trial). With pools A and B, Rollout.Current goes through three periods:
//
//	-1  the baseline of A
//	 0  the trial of A, and the baseline of B
//	 1  the trial of B
//
// If a trial is worse than its baseline by more than the limits, all steps so far are rolled back.

// Start and Stop are sent through the server's event loop like the engine's own events. They embed engine.Tick, so the
// engine only advances its clock; Decide then acts on them.
type (
	// Start begins a rollout. It has one step for each pool or, if Tenants is set, one step for each of those tenants
	// in a single pool. Zero values mean the defaults.
	Start struct {
		engine.Tick
		Pools           []string
		Tenants         []string
		Mode            work.PoolMode // default dynamic
		Period          time.Duration // default 1 h
		MaxWaitRatio    float64       // default 1.2
		MaxMoreFailures float64       // default 0.05
		By              string
	}
	// Stop ends the running rollout and rolls it back, unless Keep is set.
	Stop struct {
		engine.Tick
		Keep bool
		By   string
	}
)

// byRollout is the author of a rollout's mode changes.
const byRollout = "rollout"

// Decision is what a rollout does next. The caller passes Record to Observe and Events to the
// engine, and stores the results in one commit. Record is nil when there is nothing to do.
type Decision struct {
	Record engine.Fact
	Events []engine.Event
}

// Decide reacts to an event that the engine has accepted. An error refuses a Start or a Stop.
func (c *Controller) Decide(e *engine.Engine, ev engine.Event) (Decision, error) {
	r := c.rollout
	switch ev := ev.(type) {
	case Start:
		if r.Running() {
			return Decision{}, work.Conflictf(
				"a rollout is in progress, started by %s: wait for it to end, or run gpupool rollout stop", r.By)
		}
		planned, err := ev.plan(e)
		if err != nil {
			return Decision{}, err
		}
		return Decision{Record: newRecord(kindBegan, beganRecord{planned})}, nil
	case Stop:
		if !r.Running() {
			return Decision{}, work.Conflictf("no rollout is in progress: gpupool rollout status shows the last one")
		}
		if ev.Keep {
			return Decision{Record: newRecord(kindEnded, endedRecord{
				Stopped,
				"stopped by " + ev.By + ", keeping its changes",
				r.trialSample(e),
			})}, nil
		}
		return r.rollBack(e, "stopped by "+ev.By, "" /* exceptPool */), nil
	}
	if !r.Running() {
		return Decision{}, nil
	}
	if pool, reason := r.externalModeChange(e, ev); reason != "" {
		return r.rollBack(e, reason, pool), nil
	}
	if e.Now() >= r.Until {
		return r.advance(e), nil
	}
	return Decision{}, nil
}

// plan checks a request and fills in its defaults.
func (ev Start) plan(e *engine.Engine) (Rollout, error) {
	r := Rollout{
		By:              ev.By,
		Begun:           e.Now(),
		Mode:            cmp.Or(ev.Mode, work.Dynamic),
		Period:          cmp.Or(ev.Period, time.Hour),
		MaxWaitRatio:    cmp.Or(ev.MaxWaitRatio, 1.2),
		MaxMoreFailures: cmp.Or(ev.MaxMoreFailures, 0.05),
		Current:         -1,
	}
	r.Until = e.Now().Add(r.Period)
	switch {
	case r.Mode != work.Dynamic && r.Mode != work.Shadow:
		return r, work.Invalidf(
			"mode %q cannot be rolled out: use dynamic or shadow; gpupool pools set sets static at once", r.Mode)
	case r.Period < minPeriod || r.Period > maxPeriod:
		return r, work.Invalidf("a step of %s is out of range: expected %s to %s",
			r.Period, work.FormatDuration(minPeriod), work.FormatDuration(maxPeriod))
	case !(r.MaxWaitRatio >= 1) || math.IsInf(r.MaxWaitRatio, 0) ||
		!(r.MaxMoreFailures >= 0 && r.MaxMoreFailures <= 1): // The negated forms also reject NaN.
		return r, work.Invalidf("expected a wait ratio of 1 or more and a failure rate from 0 to 1, got %g and %g",
			r.MaxWaitRatio, r.MaxMoreFailures)
	case len(ev.Pools) == 0:
		return r, work.Invalidf("a rollout needs pools: name one or more")
	case len(ev.Tenants) > 0 && len(ev.Pools) > 1:
		return r, work.Invalidf("a rollout by tenant needs exactly one pool, got %d", len(ev.Pools))
	}
	for _, pool := range ev.Pools {
		if len(ev.Tenants) == 0 {
			r.Steps = append(r.Steps, Step{Pool: pool})
		}
		for _, tenant := range ev.Tenants {
			if _, known := e.Tenant(tenant); !known {
				return r, work.NotFoundf("tenant %q not found: gpupool tenants lists them", tenant)
			}
			r.Steps = append(r.Steps, Step{Pool: pool, Tenant: tenant})
		}
	}
	for i := range r.Steps {
		if err := r.planStep(e, i); err != nil {
			return r, err
		}
	}
	return r, nil
}

// planStep checks step i and notes the mode to roll back to.
func (r *Rollout) planStep(e *engine.Engine, i int) error {
	s := &r.Steps[i]
	effective, override := e.Mode(s.Pool, s.Tenant)
	switch {
	case effective == "":
		return work.NotFoundf("pool %q not found: gpupool pools lists them", s.Pool)
	case slices.ContainsFunc(r.Steps[:i], func(x Step) bool { return x.Pool == s.Pool && x.Tenant == s.Tenant }):
		return work.Invalidf("%s is named twice", s)
	case effective == r.Mode:
		return work.Conflictf("%s is already %s", s, r.Mode)
	case s.Tenant == "" &&
		slices.ContainsFunc(e.Pools(), func(p engine.PoolView) bool { return p.Name == s.Pool && len(p.TenantModes) > 0 }):
		return work.Conflictf(
			"%s has tenants with a mode of their own, which a rollback would lose: first set one mode with gpupool pools set", s)
	}
	s.Previous = override
	return nil
}

// externalModeChange reports whether ev changed the mode of one of the rollout's pools from outside: by an operator, a
// configuration change, or the guard (the automatic fallback to static mode on thrashing). reason is empty if it did
// not. The rollback leaves that pool in its new mode.
func (r *Rollout) externalModeChange(e *engine.Engine, ev engine.Event) (pool, reason string) {
	for i, s := range r.Steps {
		switch ev := ev.(type) {
		case engine.SetMode:
			if ev.Pool == s.Pool && ev.By == engine.ByThrashGuard {
				return s.Pool, fmt.Sprintf("the guard of pool %s: %s", s.Pool, ev.Reason)
			}
			if ev.Pool == s.Pool {
				return s.Pool, fmt.Sprintf("%s set pool %s to %s", ev.By, s.Pool, ev.Mode)
			}
		case engine.SetPools:
			// A rollout sets modes by overriding the configured ones, and a change of the configured mode drops the
			// overrides. Detect that by comparing each step's override with the one that it should have by now.
			want := s.Previous
			if i <= r.Current {
				want = r.Mode
			}
			effective, override := e.Mode(s.Pool, s.Tenant)
			changedBeforeItsTurn := i > r.Current && effective == r.Mode
			if override != want || changedBeforeItsTurn {
				return s.Pool, "the configuration of pool " + s.Pool + " sets another mode"
			}
		}
	}
	return "", ""
}

// advance judges the period that has just ended, and starts the next trial or ends the rollout.
func (r *Rollout) advance(e *engine.Engine) Decision {
	trial := r.trialSample(e)
	next := r.Current + 1
	if r.Current >= 0 {
		if reason := r.regression(r.Steps[r.Current], trial); reason != "" {
			return r.rollBack(e, reason, "" /* exceptPool */)
		}
	}
	if next == len(r.Steps) {
		return Decision{Record: newRecord(kindEnded, endedRecord{Passed, fmt.Sprintf("all %d steps passed", next), trial})}
	}
	s := r.Steps[next]
	return Decision{
		Record: newRecord(kindStepped, steppedRecord{
			Step:          next,
			Until:         e.Now().Add(r.Period),
			Baseline:      r.withQueued(e, s, s.Baseline),
			PreviousTrial: trial,
		}),
		Events: []engine.Event{s.setMode(r.Mode, fmt.Sprintf("step %d of %d of the rollout started by %s", next+1, len(r.Steps), r.By))},
	}
}

// rollBack undoes every step so far, except those of exceptPool.
func (r *Rollout) rollBack(e *engine.Engine, reason, exceptPool string) Decision {
	d := Decision{Record: newRecord(kindEnded, endedRecord{RolledBack, reason, r.trialSample(e)})}
	for _, s := range slices.Backward(r.Steps[:r.Current+1]) {
		if s.Pool != exceptPool {
			d.Events = append(d.Events, s.setMode(s.Previous, "rolled back: "+reason))
		}
	}
	return d
}

func (s Step) setMode(mode work.PoolMode, reason string) engine.Event {
	return engine.OverrideMode{Pool: s.Pool, Tenant: s.Tenant, Mode: mode, By: byRollout, Reason: reason}
}

// trialSample returns the measurements of the current step since its mode was changed.
func (r *Rollout) trialSample(e *engine.Engine) Sample {
	if r.Current < 0 {
		return Sample{}
	}
	s := r.Steps[r.Current]
	return r.withQueued(e, s, s.Trial)
}

// withQueued adds the tasks that are still queued, so that a mode that starts nothing cannot pass.
func (r *Rollout) withQueued(e *engine.Engine, s Step, sample Sample) Sample {
	for _, t := range e.Tasks() {
		if t.Eligible() && s.covers(t) {
			sample.add(Sample{WaitCount: 1, TotalWait: r.waitInPeriod(t, e.Now())})
		}
	}
	return sample
}

// waitInPeriod is a task's queue time within the current period. Otherwise a task that stays queued would
// make every period look worse than the one before.
func (r *Rollout) waitInPeriod(t *engine.Task, now work.Time) time.Duration {
	periodStart := r.Until.Add(-r.Period)
	return min(now.Sub(max(t.QueuedAt, periodStart)), r.Period)
}

func (s Step) covers(t *engine.Task) bool {
	return s.Pool == t.Spec.Pool && (s.Tenant == "" || s.Tenant == t.Tenant())
}
