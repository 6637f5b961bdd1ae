package worker

import (
	"context"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// No user's request is paused until requests of the worker's own have been (see engine.PauseTrial). They are sent just
// before a sleep that the engine takes anyway, while it is idle, and are judged in the background after its wake.

const (
	// damagedLists is how many must be damaged to condemn a pause. Rounding can damage one.
	damagedLists = 2

	// maxPauseTrials bounds the trials of one engine that settle nothing.
	maxPauseTrials = 3
)

// pauseWatch follows the trials of one engine with one model's weights.
type pauseWatch struct {
	trial   *engine.PauseTrial // from before its sleep until it has been judged
	resumed bool               // that trial's wake has begun

	trials, damaged int  // trials that were judged, and their damaged lists
	settled         bool // another would add nothing, unless it has more time
	tooSlow         bool // the last one could not tell, because its answers were not under way in time
}

// abandon ends the open trial, if there is one.
func (p *pauseWatch) abandon() {
	if p.trial != nil {
		p.trial.Close()
	}
	p.trial, p.resumed = nil, false
}

// observe adds the outcomes of a trial, and returns the result so far.
func (p *pauseWatch) observe(outcomes []engine.Copy) (result, why string) {
	before := p.damaged
	for _, outcome := range outcomes {
		if outcome == engine.CopyDamaged {
			p.damaged++
		}
	}
	p.trials++
	p.settled = true
	p.tooSlow = false
	intact, mayRepeat := slices.Contains(outcomes, engine.CopyIntact), p.trials < maxPauseTrials
	switch {
	case p.damaged >= damagedLists:
		return apitype.PauseFailed, fmt.Sprintf("%d answers of the check went wrong at a pause or never resumed, unlike a control without one", p.damaged)
	case intact && p.damaged == before:
		return apitype.PausePassed, ""
	case p.damaged > 0 && mayRepeat:
		p.settled = false
		return apitype.PausePending, ""
	case slices.Contains(outcomes, engine.CopyMissed) || p.damaged > 0:
		p.settled = !mayRepeat
		p.tooSlow = slices.Contains(outcomes, engine.CopyMissed)
		if p.damaged > 0 {
			return apitype.PauseUnchecked, "one answer of the check went wrong at a pause, and later trials could not tell why"
		}
		return apitype.PauseUnchecked, "too few of the check's answers spanned a sleep"
	}
	return apitype.PauseUnchecked, "it does not copy the check's words even without a pause"
}

// wantsTrial reports whether a trial could add to a result. One that an operator asks for has more time than the others.
func (p *pauseWatch) wantsTrial(result string, isAskedFor bool) bool {
	switch result {
	case apitype.PausePending, apitype.PauseUnchecked:
		return !p.settled || p.tooSlow && isAskedFor
	case apitype.PausePassed:
		return !p.settled && isAskedFor
	}
	return false
}

// pauseVerdicts returns those of other workers and this one's own.
func (w *worker) pauseVerdicts(e protocol.Engine) protocol.PauseChecks {
	return slices.Concat(e.PauseChecks, w.historyOf(e).pauseChecks)
}

// pauseCheck returns what is known about the pause of a ready engine.
func (w *worker) pauseCheck(r *replica) protocol.PauseCheck {
	if !r.abilities.CanSleepMidRequest || w.o.FakeGPUs {
		return protocol.PauseCheck{}
	}
	verdict := w.pauseVerdicts(r.lastWanted).For(r.abilities.Version, r.process.hasHostCache())
	inDoubt := r.pause.trial != nil || r.pause.damaged > 0 && !r.pause.settled
	if inDoubt && !verdict.Failed() {
		return protocol.PauseCheck{Result: apitype.PausePending}
	}
	return verdict
}

func (p *process) hasHostCache() bool { return p.command.OffloadMiB > 0 }

// failedPause returns the failed verdict on a model's installed engine, if there is one. Until that engine has told its
// version, any failure counts.
func (w *worker) failedPause(e protocol.Engine) protocol.PauseCheck {
	version := w.versions[commandKey(e)]
	for _, c := range w.pauseVerdicts(e) {
		if c.Failed() && (version == "" || version == c.Version) {
			return c
		}
	}
	return protocol.PauseCheck{}
}

// needsPauseTrial reports whether the sleep that begins now should have a trial. After a failed sleep or wake, the next
// has none, which shows whether the trial was the cause.
func (w *worker) needsPauseTrial(r *replica) bool {
	if r.want.Busy || len(r.inherited) > 0 || w.historyOf(r.spec).switchFailures > 0 {
		return false
	}
	return r.pause.wantsTrial(w.pauseCheck(r).Result, r.isCheckAskedFor())
}

// isCheckAskedFor reports whether the present sleep is an operator's, such as that of doctor --run.
func (r *replica) isCheckAskedFor() bool { return r.want.CheckRevision > r.spec.CheckRevision }

// withPauseTrial opens a trial, and returns a sleep that begins it first.
func (w *worker) withPauseTrial(r *replica, sleep engine.Switch) engine.Switch {
	p := r.process
	trial := p.client.NewPauseTrial(r.abilities, &p.probeTokens)
	r.pause.trial = trial
	// In a swap, another model waits for the answers to begin. A GPU needs a fraction of a second for that, unless it
	// compiles kernels first or has layers on the CPU. Nobody waits for an operator's sleep.
	patience := w.o.HealthInterval / 4
	if r.isCheckAskedFor() {
		patience = max(patience, switchTimeout/4)
	}
	return func(ctx context.Context, c *engine.Client, abilities engine.Abilities) error {
		beginCtx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		trial.Begin(beginCtx, p.hasHostCache())
		return sleep(ctx, c, abilities)
	}
}

// judgePause judges the open trial of an engine that has woken, beside its requests.
func (w *worker) judgePause(r *replica) {
	trial := r.pause.trial
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), switchTimeout)
		defer cancel()
		outcomes := trial.Judge(ctx)
		w.runInLoop(func() {
			if r.pause.trial == trial { // Otherwise the engine has been put to sleep or stopped since.
				r.pause.abandon()
				result, why := r.pause.observe(outcomes)
				w.recordPause(r, result, why)
			}
		})
	}()
}

// blamePause records a sleep or wake that failed during a trial. Between two of these, the engine has slept without one.
func (w *worker) blamePause(r *replica, explanation string) {
	h := w.historyOf(r.spec)
	if h.pauseFailures++; h.pauseFailures >= repeatedFailures {
		w.recordPause(r, apitype.PauseFailed, "its engine failed twice with requests in flight: "+explanation)
	}
}

func (w *worker) recordPause(r *replica, result, why string) {
	h := w.historyOf(r.spec)
	verdict := protocol.PauseCheck{Result: result, Why: why, Version: r.abilities.Version, HostCache: r.process.hasHostCache()}
	h.pauseChecks = h.pauseChecks.With(verdict)
	if why != "" {
		result += ", because " + why
	}
	r.process.output.note("check of the pause: %s", result)
}
