package activity

import (
	"slices"
	"time"
)

// This file learns which requests to a task are background polls, from their sizes and times alone. For example, a
// JupyterLab tab sends 1,140 bytes to port 8888 at 0 s, 10 s and 20 s. The second gap matches the first, so that series
// now has a period of 10 s, and requests of about that size count as polls until it has been silent for about three
// periods. Polls do not keep an idle task from being parked (suspended), and do not wake it.
//
// A request (traffic.go) is the data that arrived on one connection between two samples. Polls are matched by a
// request's mean size per TCP segment. A pong is the reply to a keepalive ping, which has at most pingSize bytes. A
// program is the task's process tree.

const (
	sameSizeTolerance    = 2   // bytes; counters and timestamps change the size of a repeated poll
	similarSizeTolerance = 12  // bytes; one client's polls differ in their URL paths
	minBrowserSize       = 400 // bytes; a browser's headers alone are larger

	burstWindow    = 300 * time.Millisecond                 // requests closer together than this count as one
	jitter         = runningInterval + 200*time.Millisecond // the timing error that sampling introduces
	maxPollPeriod  = 6 * time.Minute                        // JupyterLab's polling backs off to five minutes
	minIdleTimeout = 10 * time.Second                       // the shortest elastic.idle_after
	maxSeries      = 256
	unknownSize    = 0 // the size of a request of which only the connection was seen

	// connectionSeriesSize is not a real size. It marks the series that records all new connections to a port.
	connectionSeriesSize = 0
)

// series is the history of requests of one size to one port. The connection series is special: it records
// all new connections to the port, because a running program closes most of them before they can be sampled.
type series struct {
	Port        uint16          `json:"port"`
	Size        int             `json:"size"`
	Last        time.Time       `json:"last"`
	Gaps        []time.Duration `json:"gaps,omitempty"`    // the most recent intervals between requests
	Period      time.Duration   `json:"period,omitempty"`  // 0 until a gap has repeated
	AssumedPoll bool            `json:"adopted,omitempty"` // assumed to be a poll, because the port's new connections are periodic
}

// periodic reports whether the series has a period, and had a request within about the last three periods.
func (s *series) periodic(now time.Time) bool {
	return s != nil && s.Period > 0 && now.Sub(s.Last) <= 3*s.Period+5*time.Second
}

// add records a request. The series gets a period once the gap since the previous request matches a recent gap.
func (s *series) add(now time.Time) {
	gap := now.Sub(s.Last)
	if gap < burstWindow {
		return
	}
	if !s.periodic(now) {
		s.Period = 0
	}
	matchesGap := func(g time.Duration) bool { return (g - gap).Abs() <= jitter+gap/32 }
	if gap <= maxPollPeriod && slices.ContainsFunc(s.Gaps, matchesGap) {
		s.Period = max(s.Period, gap)
	}
	keep := 1
	if s.Size == connectionSeriesSize { // This series mixes all clients' polls, so it needs a longer history.
		keep = 4
	}
	s.Gaps = append(s.Gaps, gap)
	s.Gaps = s.Gaps[max(0, len(s.Gaps)-keep):]
	s.Last = now
}

// polls distinguishes background polling from real use, so that polling neither prevents an idle task from being parked
// (suspended) nor wakes it. A poll is a request of the same size to the same port at regular intervals. This test works
// for any protocol, including TLS.
type polls []*series

// find returns the series for a port and a request size, or nil. Sizes match within a tolerance, but
// connectionSeriesSize matches only itself.
func (p polls) find(port uint16, size int) *series {
	tolerance := sameSizeTolerance
	if size >= minBrowserSize {
		// A browser tab's different polls have nearly the same size. Merging them would underestimate the period.
		tolerance = 0
	}
	for _, s := range p {
		if s.Port == port && (s.Size == connectionSeriesSize) == (size == connectionSeriesSize) && distance(s.Size, size) <= tolerance {
			return s
		}
	}
	return nil
}

func distance(a, b int) int { return max(a-b, b-a) }

// record adds a request to the series of its size and, if it opened a connection, to the connection series. wakes
// is true if the request wakes a parked program.
func (p *polls) record(now time.Time, r request, wakes bool) {
	add := func(size int) {
		switch s := p.find(r.port, size); {
		case s == nil:
			p.insert(&series{Port: r.port, Size: size, Last: now})
		case wakes && now.Sub(s.Last) < minIdleTimeout:
			// No program is parked as idle this soon, so a user has parked it. Do not learn a period from this gap.
			s.Last = now
		default:
			s.add(now)
		}
	}
	if r.firstOnConnection {
		add(connectionSeriesSize)
	}
	if r.bytesPerSegment > 0 {
		add(r.bytesPerSegment)
	}
}

// insert adds a series. If the list is full, it first drops the half that was least recently used.
func (p *polls) insert(s *series) {
	if len(*p) >= maxSeries {
		slices.SortFunc(*p, func(a, b *series) int { return b.Last.Compare(a.Last) })
		*p = (*p)[:maxSeries/2]
	}
	*p = append(*p, s)
}

// hasPoll reports whether a port is polled with a size for which match holds.
func (p polls) hasPoll(now time.Time, port uint16, match func(size int) bool) bool {
	periodicConnections := p.find(port, connectionSeriesSize).periodic(now)
	return slices.ContainsFunc(p, func(s *series) bool {
		return s.Port == port &&
			s.Size > 0 && // not the connection series
			match(s.Size) &&
			(s.periodic(now) || s.AssumedPoll && periodicConnections) // a learned or an assumed poll
	})
}

// isPoll reports whether a request is a pong or matches a known poll. A request of unknown size matches if the port
// gets new connections periodically.
func (p polls) isPoll(now time.Time, r request) bool {
	if r.bytesPerSegment == unknownSize {
		return p.find(r.port, connectionSeriesSize).periodic(now)
	}
	return r.pong || p.hasPoll(now, r.port, func(size int) bool {
		largerThanPings := min(size, r.bytesPerSegment) > 2*pingSize
		return distance(size, r.bytesPerSegment) <= sameSizeTolerance ||
			largerThanPings && distance(size, r.bytesPerSegment) <= similarSizeTolerance
	})
}

// fromBrowserTab reports whether a request may be background traffic from a browser tab that is known to poll the port.
// An idle JupyterLab tab also saves its layout, and has polls that are too rare to be learned. All of a tab's requests
// carry the same headers, so none is much shorter than a known poll.
func (p polls) fromBrowserTab(now time.Time, r request) bool {
	return p.hasPoll(now, r.port, func(size int) bool {
		return size >= minBrowserSize && (r.bytesPerSegment == unknownSize || r.totalBytes >= size*3/4)
	})
}

// isUserActivity reports whether a request to a running program shows that a user is present. It errs towards false,
// because one false positive in each idle period would prevent parking forever.
func (p polls) isUserActivity(now time.Time, r request) bool {
	tabOpen := p.hasPoll(now, r.port, func(size int) bool { return size >= minBrowserSize })
	keepalive := !r.firstOnConnection && r.bytesPerSegment <= pingSize
	mayBeBackground := tabOpen || keepalive || p.isPoll(now, r) ||
		r.firstOnConnection && p.find(r.port, connectionSeriesSize).periodic(now) // a client that reconnects for each poll
	return !mayBeBackground
}

// learnIfPeriodic marks a request to a parked program as a poll if the port gets new connections periodically, and
// reports whether it did. While the program ran, those connections closed before their sizes could be sampled, so the
// sizes are learned now. Any size is accepted during the first period after parking, and later only sizes seen before.
func (p *polls) learnIfPeriodic(now, parkedAt time.Time, r request) bool {
	connections := p.find(r.port, connectionSeriesSize)
	s := p.find(r.port, r.bytesPerSegment)
	if !r.firstOnConnection ||
		!connections.periodic(now) ||
		s == nil && now.Sub(parkedAt) > connections.Period+jitter { // an unknown size after the first period
		return false
	}
	if s == nil {
		s = &series{Port: r.port, Size: r.bytesPerSegment, Last: now}
		p.insert(s)
	}
	s.AssumedPoll = true
	return true
}

// postpone shifts all series by d, so that no poll counts as missed. A client stops polling while its last poll is
// unanswered.
func (p polls) postpone(d time.Duration) {
	for _, s := range p {
		s.Last = s.Last.Add(d)
	}
}
