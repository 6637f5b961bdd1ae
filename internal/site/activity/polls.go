package activity

import (
	"slices"
	"time"
)

const (
	sameSize    = 2   // bytes by which the counters and timestamps in one poll vary
	similarSize = 12  // bytes by which the paths of one client's polls vary
	browserSize = 400 // bytes; the headers of a browser have more

	sameMoment    = 300 * time.Millisecond // within which requests are one burst
	jitter        = runningInterval + 200*time.Millisecond
	longestPeriod = 6 * time.Minute  // JupyterLab backs off to five
	quickRepeat   = 10 * time.Second // the shortest elastic.idle_after
	maxSeries     = 256
)

// series is the history of requests of one size to one port. Size 0 stands for all new connections to the port,
// because a running program closes most of them before their size can be sampled.
type series struct {
	Port    uint16          `json:"port"`
	Size    int             `json:"size"`
	Last    time.Time       `json:"last"`
	Gaps    []time.Duration `json:"gaps,omitempty"`    // the latest ones
	Period  time.Duration   `json:"period,omitempty"`  // 0 until a gap has repeated
	Adopted bool            `json:"adopted,omitempty"` // it is one of the port's periodic connections
}

// periodic reports whether the series has a period and has not missed several in a row.
func (s *series) periodic(now time.Time) bool {
	return s != nil && s.Period > 0 && now.Sub(s.Last) <= 3*s.Period+5*time.Second
}

func (s *series) add(now time.Time) {
	gap := now.Sub(s.Last)
	if gap < sameMoment {
		return
	}
	if !s.periodic(now) {
		s.Period = 0
	}
	if gap <= longestPeriod && slices.ContainsFunc(s.Gaps, func(g time.Duration) bool { return (g - gap).Abs() <= jitter+gap/32 }) {
		s.Period = max(s.Period, gap)
	}
	keep := 1
	if s.Size == 0 { // It mixes the timers of all clients.
		keep = 4
	}
	s.Gaps = append(s.Gaps, gap)
	s.Gaps = s.Gaps[max(0, len(s.Gaps)-keep):]
	s.Last = now
}

// polls distinguishes polling from real use. A poll is a request of the same size to the same port at regular
// intervals, which works for any protocol, including TLS.
type polls []*series

func (p polls) find(port uint16, size int) *series {
	tolerance := sameSize
	if size >= browserSize { // A tab's different polls have nearly the same size. Merging them would underestimate the period.
		tolerance = 0
	}
	for _, s := range p {
		if s.Port == port && (s.Size == 0) == (size == 0) && distance(s.Size, size) <= tolerance {
			return s
		}
	}
	return nil
}

func distance(a, b int) int { return max(a-b, b-a) }

// record adds a request to its series. Wakes in quick succession do not establish a period, because they mean that
// a user parks the program by hand in between.
func (p *polls) record(now time.Time, r request, wakes bool) {
	add := func(size int) {
		switch s := p.find(r.port, size); {
		case s == nil:
			p.insert(&series{Port: r.port, Size: size, Last: now})
		case wakes && now.Sub(s.Last) < quickRepeat:
			s.Last = now
		default:
			s.add(now)
		}
	}
	if r.first {
		add(0)
	}
	if r.size > 0 {
		add(r.size)
	}
}

func (p *polls) insert(s *series) {
	if len(*p) >= maxSeries {
		slices.SortFunc(*p, func(a, b *series) int { return b.Last.Compare(a.Last) })
		*p = (*p)[:maxSeries/2]
	}
	*p = append(*p, s)
}

// polled reports whether a port is polled with a size for which match holds.
func (p polls) polled(now time.Time, port uint16, match func(size int) bool) bool {
	connections := p.find(port, 0).periodic(now)
	return slices.ContainsFunc(p, func(s *series) bool {
		return s.Port == port && s.Size > 0 && match(s.Size) && (s.periodic(now) || s.Adopted && connections)
	})
}

// isPoll reports whether a request matches a known poll.
func (p polls) isPoll(now time.Time, r request) bool {
	if r.size == 0 {
		return p.find(r.port, 0).periodic(now)
	}
	return r.pong || p.polled(now, r.port, func(size int) bool {
		return distance(size, r.size) <= sameSize || min(size, r.size) > 2*pingSize && distance(size, r.size) <= similarSize
	})
}

// fromTab reports whether a request may be another one of a browser that polls the port. An idle JupyterLab also saves
// its layout, and has polls that are too rare to be learned. All carry the same headers, so none is much shorter.
func (p polls) fromTab(now time.Time, r request) bool {
	return p.polled(now, r.port, func(size int) bool { return size >= browserSize && (r.size == 0 || r.bytes >= size*3/4) })
}

// isUse reports whether a request to a running program shows that a user is present. It errs towards false,
// because one false positive in each idle period would prevent parking forever.
func (p polls) isUse(now time.Time, r request) bool {
	tabOpen := p.polled(now, r.port, func(size int) bool { return size >= browserSize })
	tiny := !r.first && r.size <= pingSize
	return !tabOpen && !tiny && !p.isPoll(now, r) && !(r.first && p.find(r.port, 0).periodic(now))
}

// adopt classifies a request to a parked program as one of the port's periodic connections, whose sizes could not
// be sampled while it ran, and reports whether it did. It accepts every connection during the first period after
// parking, and later only sizes that it has seen before.
func (p *polls) adopt(now, parkedAt time.Time, r request) bool {
	connections := p.find(r.port, 0)
	s := p.find(r.port, r.size)
	if !r.first || !connections.periodic(now) || s == nil && now.Sub(parkedAt) > connections.Period+jitter {
		return false
	}
	if s == nil {
		s = &series{Port: r.port, Size: r.size, Last: now}
		p.insert(s)
	}
	s.Adopted = true
	return true
}

// postpone shifts all series by d, so that no poll counts as missed. A client stops polling while its last poll is
// unanswered.
func (p polls) postpone(d time.Duration) {
	for _, s := range p {
		s.Last = s.Last.Add(d)
	}
}
