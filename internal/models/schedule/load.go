package schedule

import (
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// decayedCount counts requests with exponential decay.
type decayedCount struct {
	count float64
	last  work.Time
}

const halfLife = 10 * time.Minute

// recent is the decayed number of requests.
func (c decayedCount) recent(now work.Time) float64 {
	return c.count * math.Exp2(-float64(now-c.last)/float64(halfLife))
}

func (c *decayedCount) add(now work.Time) { c.count, c.last = c.recent(now)+1, now }

// load holds a model's traffic statistics.
type load struct {
	arrivals              decayedCount
	totalRequests         int
	firstUsed             work.Time // start of its current period of use
	requestsSinceFirstUse int
	usedUntil             work.Time // it counts as in use until then

	finishedRequests int

	// These are moving averages per request:
	//   - meanRequestSeconds is its time on an awake engine.
	//   - meanSoloSeconds is what that time would be if the engine had not shared its GPUs.
	//   - meanTokenSeconds is its tokens in the KV cache multiplied by its time.
	meanRequestSeconds, meanSoloSeconds, meanTokenSeconds float64

	// Set by estimateLoads, for each replica.
	requestsPerSecond float64
	meanInFlight      float64 // mean concurrent requests if it did not share its GPUs
	dutyCycle         float64 // share of the time for which it must be awake
	historyTokens     int     // KV tokens of cached conversations that are likely to continue
}

// inUse reports whether the model has requests, had some recently, or is pinned.
func (m *model) inUse(now work.Time) bool {
	return m.outstandingRequests > 0 || m.Pinned || now < m.usedUntil && !m.unloaded
}

// recordArrival counts a request.
func (m *model) recordArrival(now work.Time) {
	if !m.inUse(now) || m.totalRequests == 0 {
		m.firstUsed, m.requestsSinceFirstUse = now, 0
		m.class.boundsValid = false
	}
	m.arrivals.add(now)
	m.totalRequests++
	m.requestsSinceFirstUse++
}

// recordEnd counts a request that an engine has finished with.
func (r *request) recordEnd(now work.Time) {
	const window = 200
	m, e := r.model, r.engine

	// Update the moving averages. A request's duration is the growth of the engine's busy seconds since its dispatch,
	// so time asleep does not count. On average, half of its output tokens are in the KV cache.
	m.finishedRequests++
	weight := 1 / float64(min(m.finishedRequests, window))
	seconds := e.busySeconds.wall - r.engineClockAtDispatch.wall
	m.meanRequestSeconds += weight * (seconds - m.meanRequestSeconds)
	m.meanSoloSeconds += weight * (e.busySeconds.solo - r.engineClockAtDispatch.solo - m.meanSoloSeconds)
	m.meanTokenSeconds += weight * (seconds*float64(m.Memory.CacheTokens(r.PromptTokens+r.outputTokens/2)) - m.meanTokenSeconds)

	// A request misses its SLO if a token was late or its stream stalled. The miss does not count if a cold start on
	// the same GPUs explains it. That is so if requests still wait for the start, or if it ended less than two TTFT
	// limits before this request arrived.
	missed := (r.late || r.stalled) && !slices.ContainsFunc(e.occupants(), func(x *engine) bool {
		return !x.startComplete && x.neededAwake() ||
			x.coldStart && r.arrived < x.readyAt.Add(2*m.TTFT)
	})

	// Record that the KV cache is too small if it was full, the engine was past its warm-up, and the request was
	// delayed for a reason other than a sleep or wake.
	missedWhileAwake := missed && e.stateChangedAt < r.arrived
	queuedLong := r.dispatchedAt > max(r.arrived, e.stateChangedAt).Add(m.TTFT/2)
	if r.exceedsKVCache && r.arrived > e.readyAt.Add(m.TTFT) && (missedWhileAwake || queuedLong) {
		e.kvCacheWaits.add(now)
	}
	if r.stalled && e.stateChangedAt < r.dispatchedAt {
		e.stalls.add(now)
	}
	for _, d := range e.devices() {
		d.requests.add(now)
		if missed {
			d.sloMisses.add(now)
		}
	}
}

// busySeconds counts the time for which an engine has computed. wall is wall time, and solo is that time divided by the
// number of engines computing on the same GPU. For example, 10 s beside one other engine add 10 to wall and 5 to solo.
type busySeconds struct{ wall, solo float64 }

func (e *engine) isComputing() bool { return e.state == Awake && e.desired == Awake && !e.idle() }

// advanceBusySeconds brings the busySeconds of a worker's engines up to now. Call it before any of them starts or stops
// computing.
func (w *worker) advanceBusySeconds(now work.Time) {
	seconds := now.Sub(w.clocksAdvancedAt).Seconds()
	w.clocksAdvancedAt = now
	for _, e := range w.engines {
		if e.isComputing() {
			sharing := 0
			for _, d := range e.devices() {
				sharing = max(sharing, count(d.engines, (*engine).isComputing))
			}
			e.busySeconds = busySeconds{e.busySeconds.wall + seconds, e.busySeconds.solo + seconds/float64(sharing)}
		}
	}
}

// estimateLoads updates the load estimates used for placement and autoscaling. Each model's request rate is shrunk
// towards its class's mean to the extent that the differences look like Poisson noise, so that noise does not move
// engines.
func (s *Scheduler) estimateLoads() {
	const baseDuty = 0.04 // Even a model without requests so far is likely to get some.
	const maxNoise = 0.9  // A model's own rate always counts a little.
	for _, c := range s.classes {
		c.models = slices.DeleteFunc(slices.Clone(s.sortedModels), func(m *model) bool { return m.class != c })

		// First estimate each model's request rate from its own arrivals, and take the means of the class.
		var meanCount, meanSquaredCount, meanRate, classSoloSeconds, modelsServed float64
		n := float64(len(c.models))
		for _, m := range c.models {
			recent := m.arrivals.recent(s.now)
			// At a steady rate, the decayed count approaches rate * halfLife / ln 2. windowCovered is the share of that
			// which it can have reached since the model's first use. Note that -Expm1(-x) is 1 - exp(-x).
			windowCovered := -math.Expm1(-math.Ln2 * float64(s.now.Sub(m.firstUsed)+time.Minute) / float64(halfLife))
			m.requestsPerSecond = recent * math.Ln2 / halfLife.Seconds() / windowCovered
			if longTermRate := float64(m.requestsSinceFirstUse) / (s.now.Sub(m.firstUsed) + time.Minute).Seconds(); recent > 0 {
				// Move towards the more precise long-term rate if the two rates differ only by chance. zSquared is the
				// square of their difference in standard deviations. At 0 the long-term rate wins; at 10 it counts
				// half.
				zSquared := (longTermRate/m.requestsPerSecond - 1) * (longTermRate/m.requestsPerSecond - 1) * recent
				m.requestsPerSecond += (longTermRate - m.requestsPerSecond) / (1 + zSquared/10)
			}
			meanCount += recent / n
			meanSquaredCount += recent * recent / n
			meanRate += m.requestsPerSecond / n
			classSoloSeconds += m.meanSoloSeconds
			modelsServed += float64(min(m.finishedRequests, 1))
		}
		classSoloSeconds = (classSoloSeconds + typicalRequestTime.Seconds()) / (modelsServed + 1)

		// Then estimate how much of the difference between the models is noise.
		noise := 0.0 // the share of the variance between the models' counts that chance explains
		if n >= 4 {  // A decayed Poisson count has 0.5 to 1 times its mean as variance.
			noise = min(0.7*meanCount/max(meanSquaredCount-meanCount*meanCount, 1e-9), maxNoise)
		}
		c.rateSkew = 1 - noise/maxNoise
		c.meanInFlight = 0
		c.coldModelsDutyCycle = 0
		c.boundsValid = false

		// Finally move each rate towards the mean, and derive the load of one replica from it. With a noise of 0.5 and
		// a mean of 2 requests per second, a rate of 4 becomes 3.
		for _, m := range c.models {
			replicas := max(count(m.engines, (*engine).staysOnGPUs), 1)
			m.requestsPerSecond = (m.requestsPerSecond + noise*(meanRate-m.requestsPerSecond)) / float64(replicas)
			// Apply Little's law. The class's mean request time weighs as much as ten of the model's own requests.
			requestSeconds := m.meanSoloSeconds + (classSoloSeconds-m.meanSoloSeconds)*10/float64(10+m.finishedRequests)
			m.meanInFlight = m.requestsPerSecond * requestSeconds
			// With Poisson arrivals, an engine has requests for 1 - exp(-meanInFlight) of the time. Here each request
			// counts as 1.5 times its length plus half a second.
			m.dutyCycle = baseDuty - math.Expm1(-1.5*m.meanInFlight-m.requestsPerSecond/2)
			m.historyTokens = m.refreshHistoryTokens(s.now) / replicas
			c.meanInFlight += m.meanInFlight * float64(replicas)
			if len(m.engines) == 0 && (m.inUse(s.now) || m.totalRequests == 0) {
				c.coldModelsDutyCycle += m.dutyCycle
			}
			m.estimateCache(s.now)
		}
	}
}

// estimateCache estimates the KV cache that a replica needs. The number of requests in flight is modelled as Poisson,
// with its mean from Little's law. Five standard deviations are added, since request lengths vary too. The result rises
// at once, and halves in 40 minutes of lighter use.
func (m *model) estimateCache(now work.Time) {
	if m.finishedRequests >= 10 && m.meanRequestSeconds > 0 && m.inUse(now) {
		inFlight := m.requestsPerSecond * m.meanRequestSeconds
		runningTokens := int((inFlight + 5*math.Sqrt(inFlight)) * m.meanTokenSeconds / m.meanRequestSeconds)
		// This runs about every 10 s, so 0.3 % per call gives that half-life. Cached conversations get a 25 % margin.
		m.kvTokens = max(m.kvTokens*997/1000, m.calibrateKV(max(runningTokens, m.historyTokens*5/4)))
	}
}

// calibrateKV scales an estimate of KV tokens by the error seen in the engines' metrics.
func (m *model) calibrateKV(tokens int) int { return int(float64(tokens) * (1 + m.kvError)) }

// alwaysBusyInFlight is the mean number of requests in flight from which an engine hardly ever has none.
const alwaysBusyInFlight = 1.5

// busyDutyCycle is the duty cycle above which an engine should stay awake instead of being swapped.
const busyDutyCycle = 0.4
