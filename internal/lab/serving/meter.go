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
	WarmUp    time.Duration // requests in this initial period count for attainment, but not as good or bad

	// Goal is the target attainment, and GoodGoal the target share of good requests. A run ends early once it can
	// reach neither. Zero disables a goal; with both disabled the run always completes.
	Goal, GoodGoal float64

	Cancelled func() error // ends a run early; may be nil
}

// Score summarises a run from the clients' point of view.
type Score struct {
	Attainment  float64 // mean over requests; see meter
	TTFTP50     float64 // seconds
	TTFTP95     float64
	TTFTP99     float64
	GapP99      float64 // inter-token latency, in seconds
	Switches    int
	Requests    int
	Windows     []float64              // attainment per ten minutes of arrivals, worst first
	Overcommits int                    // moments at which a GPU or a host would have been out of memory
	Failed      int                    // requests that were refused or cut, also during the warm-up
	Clients     slo.Summary            // the requests after the warm-up
	Reread      float64                // share of conversations' histories that was computed again
	Kinds       map[string]slo.Summary // Clients by Model.Name
	HostMiB     int64                  // peak on the fullest host, excluding offloaded prefix caches
	Stopped     bool                   // the run ended early, so the figures are partial
}

// meter computes one request's SLO attainment as Aegaeon defines it (SOSP '25). The client reads one token per
// ITL, and a token is on time if it arrives before the client needs it. A late token ends the current on-time run
// and starts a new one.
type meter struct {
	arrival   work.Time
	runStart  work.Time     // start of the current on-time run
	good      time.Duration // total length of earlier runs
	runLength time.Duration // length of the current run
	deadline  time.Duration // of the next token, relative to runStart
	last      work.Time
	n         int
}

// addTokens records n tokens at equal intervals, starting at the given time.
func (m *meter) addTokens(o Objectives, at work.Time, interval time.Duration, n int, board *scoreboard) {
	if m.n == 0 {
		m.runStart = m.arrival
		m.deadline = o.TTFT
		board.ttfts = append(board.ttfts, time.Duration(at-m.arrival))
	} else {
		board.addGaps(at.Sub(m.last), 1)
	}
	board.addGaps(interval, n-1)
	m.n += n
	m.last = at.Add(time.Duration(n-1) * interval)
	for n > 0 {
		if time.Duration(at-m.runStart) > m.deadline {
			m.good += m.runLength
			m.runStart = at
			m.runLength = 0
			m.deadline = o.ITL
			at = at.Add(interval)
			n--
			continue
		}
		onTime := n
		if interval > o.ITL { // The client reads faster than the engine generates.
			onTime = min(n, 1+int((m.deadline-time.Duration(at-m.runStart))/(interval-o.ITL)))
		}
		m.runLength = m.deadline + time.Duration(onTime-1)*o.ITL
		m.deadline = m.runLength + o.ITL
		at = at.Add(time.Duration(onTime) * interval)
		n -= onTime
	}
}

// attained returns the on-time fraction of the request's duration.
func (m *meter) attained() float64 {
	all := time.Duration(m.last - m.arrival)
	switch {
	case m.n == 0:
		return 0
	case all <= 0:
		return 1
	}
	return float64(m.good+min(m.deadline, time.Duration(m.last-m.runStart))) / float64(all)
}

// scoreboard accumulates the results of all requests.
type scoreboard struct {
	ttfts    []time.Duration
	gaps     []int // histogram of inter-token latency, by millisecond
	gapCount int
	kinds    map[string]*slo.Tally // by Model.Name
	attained float64
	recorded int
	switches int
	judged   slo.Tally
	bad      int // requests in judged that were not good
	failed   int
	windows  []window // by arrival time
}

// window sums the attainment of the requests that arrived in one windowLength.
type window struct {
	sum float64
	n   int
}

const windowLength = 10 * time.Minute

func (b *scoreboard) record(m *meter) {
	x := m.attained()
	b.attained += x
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
		Attainment: b.attained / float64(max(b.recorded, 1)),
		Switches:   b.switches,
		Requests:   b.recorded,
		Failed:     b.failed,
		Clients:    b.judged.Summary(),
	}
	for _, w := range b.windows {
		if w.n > 0 {
			s.Windows = append(s.Windows, w.sum/float64(w.n))
		}
	}
	slices.Sort(s.Windows)
	slices.Sort(b.ttfts)
	if n := len(b.ttfts); n > 0 {
		s.TTFTP50 = b.ttfts[(n-1)/2].Seconds()
		s.TTFTP99 = b.ttfts[(n-1)*99/100].Seconds()
		s.TTFTP95 = b.ttfts[(n-1)*95/100].Seconds()
	}
	for seen, ms := 0, 0; seen*100 < b.gapCount*99; ms++ {
		seen += b.gaps[ms]
		s.GapP99 = float64(ms) / 1000
	}
	s.Kinds = map[string]slo.Summary{}
	for name, tally := range b.kinds { // order: each is summarised alone
		s.Kinds[name] = tally.Summary()
	}
	return s
}

// addGaps counts n equal times between tokens.
func (b *scoreboard) addGaps(gap time.Duration, n int) {
	ms := int(gap.Round(time.Millisecond).Milliseconds())
	b.gaps = append(b.gaps, make([]int, max(ms+1-len(b.gaps), 0))...)
	b.gaps[ms] += n
	b.gapCount += n
}
