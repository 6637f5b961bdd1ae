package schedule

import (
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// rate counts requests with exponential decay.
type rate struct {
	count float64
	last  work.Time
}

const halfLife = 10 * time.Minute

// recent is the decayed number of requests.
func (r rate) recent(now work.Time) float64 {
	return r.count * math.Exp2(-float64(now-r.last)/float64(halfLife))
}

func (r *rate) add(now work.Time) { r.count, r.last = r.recent(now)+1, now }

// load is what a model's traffic asks of GPUs.
type load struct {
	rate       rate
	total      int       // requests ever
	firstUsed  work.Time // since it was last out of use
	sinceFirst int       // requests since then
	usedUntil  work.Time // it counts as in use until then

	// Moving averages over its requests: seconds on an awake engine, the same without what busy neighbours took, and
	// KV tokens times seconds.
	served                             int
	seconds, soloSeconds, tokenSeconds float64

	// Set by estimateLoads, for each replica.
	perSecond float64
	inFlight  float64 // mean requests, on GPUs of its own
	duty      float64 // share of the time in which it needs its place on the GPU
	histories int     // KV tokens that conversations will return to
}

// inUse reports whether the model's engines are worth their GPUs.
func (m *model) inUse(now work.Time) bool {
	return m.requests > 0 || m.Pinned || now < m.usedUntil && !m.unloaded
}

// recordArrival counts a request.
func (m *model) recordArrival(now work.Time) {
	if !m.inUse(now) || m.total == 0 {
		m.firstUsed, m.sinceFirst = now, 0
		m.class.reviewed = false
	}
	m.rate.add(now)
	m.total++
	m.sinceFirst++
}

// recordEnd counts a request that an engine has finished with.
func (r *request) recordEnd(now work.Time) {
	const window = 200
	m, e := r.model, r.engine
	m.served++
	weight, seconds := 1/float64(min(m.served, window)), e.clock.awake-r.clock.awake
	m.seconds += weight * (seconds - m.seconds)
	m.soloSeconds += weight * (e.clock.alone - r.clock.alone - m.soloSeconds)
	m.tokenSeconds += weight * (seconds*float64(m.Memory.CacheTokens(r.Prompt+r.tokens/2)) - m.tokenSeconds)
	missed := (r.late || r.stalled) && !slices.ContainsFunc(e.occupants(), func(x *engine) bool { // A cold start passes.
		return !x.ready && x.awaited() || x.coldStart && r.arrived < x.readyAt.Add(2*m.TTFT)
	})
	if r.overflows && r.arrived > e.readyAt.Add(m.TTFT) && (missed && e.since < r.arrived || r.sent > max(r.arrived, e.since).Add(m.TTFT/2)) {
		e.overflows.add(now)
	}
	if r.stalled && e.since < r.sent {
		e.stalls.add(now)
	}
	for _, d := range e.devices() {
		d.requests.add(now)
		if missed {
			d.late.add(now)
		}
	}
}

// clock counts the seconds that an engine has worked, and its share of the GPUs' time in those.
type clock struct{ awake, alone float64 }

func (e *engine) works() bool { return e.state == Awake && e.want == Awake && !e.idle() }

// advanceClocks brings the clocks of a worker's engines up to now. Call it before one begins or ceases to work.
func (w *worker) advanceClocks(now work.Time) {
	seconds := now.Sub(w.clocked).Seconds()
	w.clocked = now
	for _, e := range w.engines {
		if e.works() {
			sharing := 0
			for _, d := range e.devices() {
				sharing = max(sharing, count(d.engines, (*engine).works))
			}
			e.clock = clock{e.clock.awake + seconds, e.clock.alone + seconds/float64(sharing)}
		}
	}
}

// estimateLoads updates what the slower loops plan with. Request rates shrink towards their class's mean as far as
// their differences are chance, so that engines are not placed and moved by luck.
func (s *Scheduler) estimateLoads() {
	const baseDuty = 0.04 // Even a model without requests so far is likely to get some.
	const maxNoise = 0.9  // A model's own rate always counts a little.
	for _, c := range s.classes {
		c.models = slices.DeleteFunc(slices.Clone(s.byName), func(m *model) bool { return m.class != c })
		var mean, squares, meanRate, meanAlone, served float64
		n := float64(len(c.models))
		for _, m := range c.models {
			x := m.rate.recent(s.now)
			observed := -math.Expm1(-math.Ln2 * float64(s.now.Sub(m.firstUsed)+time.Minute) / float64(halfLife))
			m.perSecond = x * math.Ln2 / halfLife.Seconds() / observed
			if long := float64(m.sinceFirst) / (s.now.Sub(m.firstUsed) + time.Minute).Seconds(); x > 0 {
				// The mean since its first use is more precise, as long as the recent rate differs from it only by chance.
				z := (long/m.perSecond - 1) * (long/m.perSecond - 1) * x
				m.perSecond += (long - m.perSecond) / (1 + z/10)
			}
			mean, squares = mean+x/n, squares+x*x/n
			meanRate += m.perSecond / n
			meanAlone, served = meanAlone+m.soloSeconds, served+float64(min(m.served, 1))
		}
		meanAlone = (meanAlone + typicalRequest.Seconds()) / (served + 1)
		noise := 0.0
		if n >= 4 { // A decayed Poisson count has 0.5 to 1 times its mean as variance.
			noise = min(0.7*mean/max(squares-mean*mean, 1e-9), maxNoise)
		}
		c.uneven, c.inFlight = 1-noise/maxNoise, 0
		c.coldDuty, c.reviewed = 0, false
		for _, m := range c.models {
			replicas := max(count(m.engines, (*engine).resident), 1)
			m.perSecond = (m.perSecond + noise*(meanRate-m.perSecond)) / float64(replicas)
			m.inFlight = m.perSecond * (m.soloSeconds + (meanAlone-m.soloSeconds)*10/float64(10+m.served))
			m.duty = baseDuty - math.Expm1(-1.5*m.inFlight-m.perSecond/2)
			m.histories = m.countHistories(s.now) / replicas
			c.inFlight += m.inFlight * float64(replicas)
			if len(m.engines) == 0 && (m.inUse(s.now) || m.total == 0) {
				c.coldDuty += m.duty
			}
			m.estimateCache(s.now)
		}
	}
}

// estimateCache finds the KV cache that a replica needs. Its requests in flight are taken for a Poisson number, whose
// mean follows from Little's law, with five standard deviations since lengths vary too.
// The result rises at once, and halves in 40 minutes of lighter use.
func (m *model) estimateCache(now work.Time) {
	if m.served >= 10 && m.seconds > 0 && m.inUse(now) {
		n := m.perSecond * m.seconds
		running := int((n + 5*math.Sqrt(n)) * m.tokenSeconds / m.seconds)
		m.kvTokens = max(m.kvTokens*997/1000, m.corrected(max(running, m.histories*5/4)))
	}
}

// corrected converts an estimate of KV tokens by what the model's engines have reported.
func (m *model) corrected(tokens int) int { return int(float64(tokens) * (1 + m.kvError)) }

// neverIdle is the mean number of requests in flight from which an engine hardly ever has none.
const neverIdle = 1.5

// busyDuty is the duty from which an engine should stay awake beside its neighbours.
const busyDuty = 0.4
