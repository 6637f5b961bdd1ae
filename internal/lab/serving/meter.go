package serving

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// Objectives for the first token of an answer and for each after it.
type Objectives struct {
	First, Next time.Duration
	WarmUp      time.Duration // requests in this time after the first count for attainment, but not as good or bad

	// A run ends early once it can reach neither this attainment nor this share of good requests. A goal of
	// 0 is not pursued, and without any the run is completed.
	Goal, GoodGoal float64

	Cancelled func() error // ends a run early; may be nil
}

// Score is how clients were served.
type Score struct {
	Attainment  float64 // share of the time in which tokens came as promised, the mean over answers
	Median      float64 // seconds until the first token, the median
	First95     float64 // the same, 95th percentile
	First       float64 // seconds until the first token, 99th percentile
	Gap         float64 // seconds between two tokens, 99th percentile
	Switches    int
	Answers     int
	Windows     []float64              // attainment of the requests that came within each ten minutes, the worst first
	Overcommits int                    // moments at which a GPU or a host would have been out of memory
	Failed      int                    // requests that were refused or cut, also during the warm-up
	Clients     slo.Summary            // the requests after the warm-up
	Reread      float64                // share of conversations' histories that was computed again
	Kinds       map[string]slo.Summary // the same by Model.Name
	HostMiB     int64                  // peak on the fullest host, without the prefix caches that take what is spare
	Stopped     bool                   // it was ended early: only so much is known
}

// meter is how one client was served. It is the published measure (Aegaeon, SOSP '25): a token is in time
// if it comes before the client has read all that came before it. One that is late ends the good time,
// and the client reads on from there.
type meter struct {
	came   work.Time
	from   work.Time     // since when the client reads
	good   time.Duration // before that
	got    time.Duration // from then on the client was served well for so long
	target time.Duration // the next token is in time until so long after
	last   work.Time
	n      int
}

// tokens takes in n tokens, the first at a time and the others each a while after.
func (m *meter) tokens(o Objectives, at work.Time, every time.Duration, n int, all *ledger) {
	if m.n == 0 {
		m.from, m.target = m.came, o.First
		all.firsts = append(all.firsts, time.Duration(at-m.came))
	} else {
		all.addGaps(at.Sub(m.last), 1)
	}
	all.addGaps(every, n-1)
	m.n, m.last = m.n+n, at.Add(time.Duration(n-1)*every)
	for n > 0 {
		if time.Duration(at-m.from) > m.target {
			m.good, m.from, m.got, m.target = m.good+m.got, at, 0, o.Next
			at, n = at.Add(every), n-1
			continue
		}
		fine := n
		if every > o.Next { // its client reads faster than it writes
			fine = min(n, 1+int((m.target-time.Duration(at-m.from))/(every-o.Next)))
		}
		m.got = m.target + time.Duration(fine-1)*o.Next
		m.target = m.got + o.Next
		at, n = at.Add(time.Duration(fine)*every), n-fine
	}
}

// attained is the share of an answer's time that was good.
func (m *meter) attained() float64 {
	all := time.Duration(m.last - m.came)
	switch {
	case m.n == 0:
		return 0
	case all <= 0:
		return 1
	}
	return float64(m.good+min(m.target, time.Duration(m.last-m.from))) / float64(all)
}

// ledger collects what clients saw.
type ledger struct {
	firsts   []time.Duration
	gaps     []int // how many lasted each number of milliseconds
	gapCount int
	kinds    map[string]*slo.Tally // by Model.Name
	attained float64
	answers  int
	switches int
	judged   slo.Tally
	bad      int // of those
	failed   int
	windows  []window // attainment by the time at which requests came
}

// window is what was attained of the requests that came within some minutes.
type window struct {
	sum float64
	n   int
}

const windowLength = 10 * time.Minute

func (l *ledger) ended(m *meter) {
	x := m.attained()
	l.attained, l.answers = l.attained+x, l.answers+1
	i := int(time.Duration(m.came-begin) / windowLength)
	for len(l.windows) <= i {
		l.windows = append(l.windows, window{})
	}
	l.windows[i].sum += x
	l.windows[i].n++
}

func (l *ledger) score() Score {
	s := Score{Attainment: l.attained / float64(max(l.answers, 1)), Switches: l.switches, Answers: l.answers, Failed: l.failed, Clients: l.judged.Summary()}
	for _, w := range l.windows {
		if w.n > 0 {
			s.Windows = append(s.Windows, w.sum/float64(w.n))
		}
	}
	slices.Sort(s.Windows)
	slices.Sort(l.firsts)
	if n := len(l.firsts); n > 0 {
		s.Median, s.First = l.firsts[(n-1)/2].Seconds(), l.firsts[(n-1)*99/100].Seconds()
		s.First95 = l.firsts[(n-1)*95/100].Seconds()
	}
	for seen, ms := 0, 0; seen*100 < l.gapCount*99; ms++ {
		seen, s.Gap = seen+l.gaps[ms], float64(ms)/1000
	}
	s.Kinds = map[string]slo.Summary{}
	for name, tally := range l.kinds { // order: each is summarised alone
		s.Kinds[name] = tally.Summary()
	}
	return s
}

// addGaps counts n equal times between tokens.
func (l *ledger) addGaps(gap time.Duration, n int) {
	ms := int(gap.Round(time.Millisecond).Milliseconds())
	l.gaps = append(l.gaps, make([]int, max(ms+1-len(l.gaps), 0))...)
	l.gaps[ms] += n
	l.gapCount += n
}
