package serving

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// Objectives are a run's latency SLOs and the conditions for ending it early.
type Objectives struct {
	TTFT, ITL time.Duration
	WarmUp    time.Duration // requests in this initial period count for attainment, but not for the share of good requests

	// AttainmentGoal is the target SLO attainment (see meter). GoodputGoal is the target share of good requests: those
	// answered in full within the SLOs. A run ends early once it can reach neither. Zero disables a goal; with both
	// disabled the run always completes.
	AttainmentGoal, GoodputGoal float64

	// KindGoal ends a run once a kind of model (see modelKind) cannot get that share of good requests. Zero disables it.
	KindGoal float64

	Cancelled func() error // ends a run early; may be nil
}

// Score summarises a run from the clients' point of view.
type Score struct {
	Attainment              float64 // mean over requests; see meter
	TTFTP50                 float64 // seconds
	TTFTP95                 float64
	TTFTP99                 float64
	ITLP99                  float64 // inter-token latency, in seconds
	Switches                int
	Requests                int
	SortedWindowAttainments []float64              // attainment per ten minutes of arrivals, worst first
	Overcommits             int                    // moments at which a GPU or a host would have been out of memory
	Failed                  int                    // requests that were rejected or aborted, including during the warm-up
	ClientSLO               slo.Summary            // covers the requests after the warm-up
	RecomputedHistory       float64                // fraction of conversation history that was prefilled again
	ByModel                 map[string]slo.Summary // the same summary as ClientSLO, for each Model.Name
	HostMiB                 int64                  // peak on the fullest host, excluding offloaded prefix caches
	PeakGPUs                int                    // held by workers
	MeanGPUs, MeanHosts     float64                // held by workers, from the warm-up until the last arrival
	GoodFromStart           float64                // share of good requests, including the warm-up
	EndedEarly              bool                   // if set, the figures are partial

	StartsPerHour float64 // of engines, in the same period as MeanGPUs
	WorstKind     string  // the models of one size and a similar load whose requests were least often good
	WorstKindGood float64 // their share of good requests after the warm-up

	board *scoreboard // see combine
}

// meter computes one request's SLO attainment as Aegaeon defines it (SOSP '25). The client reads one token per
// ITL, and a token is on time if it arrives before the client needs it. In this type, a run is a streak of on-time
// tokens, not a simulation. A late token ends the current run and starts a new one.
//
// For example, with a TTFT of 1 s and an ITL of 0.1 s, tokens are due at 1.0, 1.1, 1.2 s and so on. If the third
// arrives only at 2.0 s, the first run counts as 1.1 s on time, and the fourth token is due at 2.1 s.
type meter struct {
	arrival    work.Time
	runStart   work.Time     // start of the current on-time run
	onTime     time.Duration // total length of earlier runs
	runLength  time.Duration // length of the current run
	deadline   time.Duration // of the next token, relative to runStart
	lastToken  work.Time
	tokenCount int
}

// addTokens records n tokens at equal intervals, starting at the given time.
func (m *meter) addTokens(o *Objectives, at work.Time, interval time.Duration, n int, board *scoreboard) {
	if m.tokenCount == 0 {
		m.runStart = m.arrival
		m.deadline = o.TTFT
		board.ttfts = append(board.ttfts, time.Duration(at-m.arrival))
	} else {
		board.addGaps(at.Sub(m.lastToken), 1)
	}
	if n > 1 {
		board.addGaps(interval, n-1)
	}
	m.tokenCount += n
	m.lastToken = at.Add(time.Duration(n-1) * interval)

	// Each iteration consumes either one late token, or all the tokens before the next late one.
	for n > 0 {
		if time.Duration(at-m.runStart) > m.deadline {
			m.onTime += m.runLength
			m.runStart = at
			m.runLength = 0
			m.deadline = o.ITL
			at = at.Add(interval)
			n--
			continue
		}
		onTimeTokens := n
		if interval > o.ITL { // The client reads faster than the engine generates.
			// The first token is early by some margin, and each later one uses up interval - ITL of it. With a margin
			// of 100 ms, an interval of 150 ms and an ITL of 100 ms, 1 + 100/50 = 3 tokens are on time.
			onTimeTokens = min(n, 1+int((m.deadline-time.Duration(at-m.runStart))/(interval-o.ITL)))
		}
		// The run now extends to the deadline of the last of these tokens.
		m.runLength = m.deadline + time.Duration(onTimeTokens-1)*o.ITL
		m.deadline = m.runLength + o.ITL
		at = at.Add(time.Duration(onTimeTokens) * interval)
		n -= onTimeTokens
	}
}

// attained returns the on-time fraction of the request's duration.
func (m *meter) attained() float64 {
	total := time.Duration(m.lastToken - m.arrival)
	switch {
	case m.tokenCount == 0:
		return 0
	case total <= 0:
		return 1
	}
	return float64(m.onTime+min(m.deadline, time.Duration(m.lastToken-m.runStart))) / float64(total)
}

// scoreboard accumulates the results of all requests.
type scoreboard struct {
	ttfts             []time.Duration
	gaps              []int // histogram of inter-token latency, by millisecond
	gapCount          int
	byModel           map[string]*slo.Tally // by Model.Name
	byKind            map[modelKind]kindTally
	attainmentSum     float64
	recorded          int
	switches          int
	sloTally          slo.Tally
	failedOrMissedSLO int      // among the requests in sloTally
	failed, good      int      // from the first request
	windows           []window // by arrival time
}

func newScoreboard() *scoreboard {
	return &scoreboard{byModel: map[string]*slo.Tally{}, byKind: map[modelKind]kindTally{}}
}

// window sums the attainment of the requests that arrived in one windowLength.
type window struct {
	sum float64
	n   int
}

const windowLength = 10 * time.Minute

func (b *scoreboard) record(m *meter) {
	x := m.attained()
	b.attainmentSum += x
	b.recorded++
	i := int(time.Duration(m.arrival-epoch) / windowLength)
	for len(b.windows) <= i {
		b.windows = append(b.windows, window{})
	}
	b.windows[i].sum += x
	b.windows[i].n++
}

func (b *scoreboard) score() Score {
	s := Score{
		Attainment:    b.attainmentSum / float64(max(b.recorded, 1)),
		GoodFromStart: float64(b.good) / float64(max(b.recorded, 1)),
		Switches:      b.switches,
		Requests:      b.recorded,
		Failed:        b.failed,
		ClientSLO:     b.sloTally.Summary(),
		board:         b,
	}
	s.WorstKind, s.WorstKindGood = worstKind(b.byKind)
	for _, w := range b.windows {
		if w.n > 0 {
			s.SortedWindowAttainments = append(s.SortedWindowAttainments, w.sum/float64(w.n))
		}
	}
	slices.Sort(s.SortedWindowAttainments)
	slices.Sort(b.ttfts)
	if n := len(b.ttfts); n > 0 {
		s.TTFTP50 = b.ttfts[(n-1)/2].Seconds()
		s.TTFTP99 = b.ttfts[(n-1)*99/100].Seconds()
		s.TTFTP95 = b.ttfts[(n-1)*95/100].Seconds()
	}
	// Walk the histogram until 99 % of the gaps are covered.
	for seen, ms := 0, 0; seen*100 < b.gapCount*99; ms++ {
		seen += b.gaps[ms]
		s.ITLP99 = float64(ms) / 1000
	}
	s.ByModel = map[string]slo.Summary{}
	for name, tally := range b.byModel { // map order is irrelevant: the entries are independent
		s.ByModel[name] = tally.Summary()
	}
	return s
}

// addGaps adds n inter-token gaps of the same length to the histogram.
func (b *scoreboard) addGaps(gap time.Duration, n int) {
	ms := int((gap + time.Millisecond/2) / time.Millisecond)
	if ms >= len(b.gaps) {
		b.gaps = append(b.gaps, make([]int, ms+1-len(b.gaps))...)
	}
	b.gaps[ms] += n
	b.gapCount += n
}
