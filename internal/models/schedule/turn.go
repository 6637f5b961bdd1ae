package schedule

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// When busy models outnumber the memory, they take turns. The first two constants are those of
// Aegaeon (SOSP '25).
const (
	usualTurn   = 4.0 // seconds that the slowest model is awake at most
	minAlpha    = 0.5
	longestTurn = 30.0 // the same, where usual turns would leave readers without tokens

	shortTurn   = 500 * time.Millisecond // where other engines compute during a switch
	prefillTurn = time.Second            // An engine gets this long for first tokens, however cheap a switch is.
	cheapTurn   = 20                     // switches: after so long a turn, an engine is paused before that is urgent
)

// turnEnd is the earliest time at which a busy engine may be displaced.
func (e *engine) turnEnd(now work.Time, d demand, switchTime time.Duration) work.Time {
	turn := max(shortTurn, 3*(switchTime-time.Second)) // Slow switches would otherwise keep the link busy.
	if awake, _ := e.count(); awake <= 1 || !e.Pauses {
		turn = soleTurn(e, d, switchTime)
	}
	return e.since.Add(max(turn, e.recomputeTurn(now)))
}

// soleTurn is the turn of an engine without which its GPU would idle during a switch. It is sized so that
// every model that waits on the worker produces enough tokens in one to last its readers until the next.
func soleTurn(e *engine, d demand, switchTime time.Duration) time.Duration {
	var sum, most, switches float64
	add := func(m *model) {
		times := m.timesOn(e.worker)
		sum = sum + m.computeShare()
		most = max(most, m.computeShare())
		switches = switches + (times.Sleep + times.Wake).Seconds()
	}
	for _, x := range e.occupants() {
		if x.want == Asleep && !x.idle() && x.model != d.model {
			add(x.model)
		}
	}
	add(e.model)
	add(d.model)
	alpha := max(switches*most/usualTurn+sum, minAlpha)
	if alpha > 1 {
		alpha = max(switches*most/longestTurn+sum, 1)
	}
	turn := switchTime * 3 / 2 // Shorter turns would be mostly switching.
	if alpha > sum && !d.wantsFirstToken() {
		turn = max(turn, min(cheapTurn*switchTime, time.Duration(switches*e.model.computeShare()/(alpha-sum)*float64(time.Second))))
	}
	if !d.wantsFirstToken() || slices.ContainsFunc(e.requests, func(r *request) bool { return r.tokens == 0 }) {
		turn = max(turn, prefillTurn)
	}
	return turn
}

// recomputeTurn is the turn that makes up for reading the engine's prompts again after a pause. Without it, long
// conversations could take turns and produce nothing.
func (e *engine) recomputeTurn(now work.Time) time.Duration {
	const tokensPerStep = 100 // A GPU reads about 400 in the time of one step, so a quarter of the turn goes to that.
	tokens := 0
	streams := false
	produces := false
	emptyTurns := 0
	for _, r := range e.requests {
		emptyTurns = max(emptyTurns, r.turnsWithoutToken)
		tokens = tokens + r.Prompt + r.tokens
		streams = streams || r.stallsAt != 0
		produces = produces || r.lastToken > e.since
	}
	turn := time.Duration(tokens) * cmp.Or(e.model.tokenTime, defaultTokenTime) / tokensPerStep
	if e.offloadMiB > 0 && produces { // It loads them from host memory instead.
		turn /= 2
	}
	stretch := time.Duration(min(1+emptyTurns, 16)) // Attention over a long prompt can take far longer.
	turn *= stretch                                 //nolint:durationcheck // stretch is a count.
	if streams && !produces {
		turn = now.Sub(e.since) + ReportEvery
	}
	return min(turn, stretch*longestTurn*time.Second) //nolint:durationcheck // as above
}

// computeShare is the part of the time that the model must be awake to keep up with its readers.
func (m *model) computeShare() float64 {
	return float64(cmp.Or(m.tokenTime, defaultTokenTime)) / float64(m.ITL)
}

const (
	// ampleReserve is the pause that an engine's streams must be able to bridge before it is paused early.
	ampleReserve = 5 * time.Second

	// overdue is how long a demand that has missed its SLO yields to requests that can still meet theirs. After
	// that it passes other demands, and pauses even streams that are too slow to build a reserve.
	overdue = 10 * time.Second
)

// timePause sets when a busy engine is paused for a demand that is awake after delay. Where switches are cheap, a
// first token waits only until the engine's streams have an ample reserve. Otherwise the pause is put off until
// the demand would miss its SLO, since the engine may well finish by then.
func (v *victim) timePause(now work.Time, d demand, switchTime, delay time.Duration) {
	e := v.engine
	awake, paused := e.count()
	round := time.Duration(paused) * switchTime // Engines that are paused already need the link too.

	margin := d.model.TTFT / 4
	if d.paused != nil {
		margin = max(margin, slo.MaxGap*3/4+round)
	}
	latest, forced := d.due.Add(-delay-margin), d.due.Add(overdue)
	shortestPause := 3*switchTime + round/2 + time.Second
	v.closes = max(v.turnEnds, forced.Add(-2*prefillTurn)) // New requests have no reserve.
	if delay > d.model.TTFT {                              // The SLO is lost anyway, and the pause may be long.
		latest = d.due.Add(-d.model.TTFT / 2)
		if awake == 1 && !e.worker.Fake { // Once the start has taken its memory, nothing can end the pause.
			shortestPause, forced = max(shortestPause, delay), max(forced, d.due.Add(delay/3))
		}
	}

	early := e.since.Add(cheapTurn * switchTime)
	if !d.wantsFirstToken() { // It may as well wait until the engine's readers are as far ahead as its own.
		behind := max(d.due-e.deadline(), 0)
		early = max(early, now.Add(time.Duration(float64(behind)*e.model.computeShare())))
	} else if delay < d.model.TTFT && switchTime <= typicalRequest/2 {
		early = now
	}
	early = max(early, e.bridgesAt(now, max(ampleReserve, shortestPause)))
	latest = max(latest, min(e.bridgesAt(now, shortestPause), forced))
	v.from = max(now, v.turnEnds, min(early, latest))
}

// count returns how many of the slot's engines are awake, and how many are paused.
func (at slot) count() (awake, paused int) {
	for _, e := range at.occupants() {
		if e.want == Awake && e.ready {
			awake++
		} else if e.want == Asleep && !e.idle() {
			paused++
		}
	}
	return awake, paused
}
