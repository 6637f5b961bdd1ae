package activity

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// This file infers requests from the kernel's TCP counters. If a connection has received 1,140 more bytes than at the
// last sample, that is a request of 1,140 bytes. It is pending until the count of sent bytes grows too. A new
// connection that closes or stays silent without any sampled data counts as a request of size 0.

const (
	pingSize       = 16               // bytes; the maximum size of a WebSocket ping or a ZeroMQ heartbeat
	minRequestSize = 60               // bytes; a shorter message on an open connection may be a keepalive that gets no answer
	maxHandshake   = 280              // bytes in both directions; ZeroMQ exchanges 250 with a Jupyter client
	greetingWait   = time.Second      // a new client silent for this long is assumed to wait for the server to speak first
	timeWait       = 70 * time.Second // how long a closed connection is tracked; longer than the kernel's TIME_WAIT
)

// request is the data that arrived on one connection between two samples.
type request struct {
	port              uint16
	bytesPerSegment   int // a mean, so that two polls in one sample look like one; 0 = none or unknown
	totalBytes        int
	firstOnConnection bool
	pong              bool  // the answer to a ping that the program sent
	pending           bool  // nothing was sent in return yet
	holders           []int // the processes that can read it
	conn              *connection
}

// connection tracks an inbound TCP connection.
type connection struct {
	firstSeen, lastSeen      time.Time
	received, segments, sent int64 // counter values that were already turned into requests
	firstRequestReported     bool
	closed                   bool
	web                      bool      // it is taken for HTTP or TLS, as when its client began with a whole request
	pinged                   bool      // the program has sent a ping, so a pong is expected
	pendingSince             time.Time // arrival time of the unanswered request; zero if there is none
}

type endpoints struct{ local, remote netip.AddrPort }

// traffic turns the kernel's socket counters into requests. It sees their sizes and times, never their content.
type traffic struct {
	connections map[endpoints]*connection
}

// update returns the requests since the last call. holders maps the task's socket inodes to pids. Unread data is not
// counted until the task reads it or is parked (suspended), so that data which arrives just before parking still wakes
// the task.
func (t *traffic) update(now time.Time, all []tcpSocket, holders map[uint32][]int, parked bool) (out []request) {
	if t.connections == nil {
		t.connections = map[endpoints]*connection{}
	}
	for key, s := range inbound(all, holders) {
		c := t.connections[key]
		// A new connection may reuse the addresses of an old one.
		if c == nil ||
			s.state != tcpClosed && s.received < c.received || // the counter went backwards
			s.state == tcpOpen && c.closed { // it was closed, and is open again
			c = &connection{firstSeen: now}
			t.connections[key] = c
		}
		if r, arrived := c.update(now, s.tcpSocket, parked); arrived {
			r.port = key.local.Port()
			r.holders = s.holders
			r.conn = c
			out = append(out, r)
		}
	}
	for _, c := range t.connections {
		if !c.lastSeen.Equal(now) { // The kernel no longer lists it.
			c.closed = true
			c.pendingSince = time.Time{}
		}
	}
	maps.DeleteFunc(t.connections, func(_ endpoints, c *connection) bool { return now.Sub(c.lastSeen) > timeWait })
	return out
}

// update advances the connection's counters, and returns the request that has arrived since the last sample, if any.
func (c *connection) update(now time.Time, s tcpSocket, parked bool) (r request, arrived bool) {
	c.lastSeen = now
	r.firstOnConnection = !c.firstRequestReported
	if s.state == tcpClosed {
		c.firstRequestReported = true
		c.closed = true
		c.pendingSince = time.Time{}
		// A closed socket has no counters. If it was never reported, it counts as one request of size 0.
		return r, r.firstOnConnection
	}

	bytesIn := s.received - c.received
	bytesOut := s.sent - c.sent
	c.sent = s.sent
	if bytesOut > 0 { // The program has answered.
		c.pendingSince = time.Time{}
	}
	sentPing := bytesOut > 0 && bytesOut <= pingSize
	c.pinged = c.pinged || sentPing

	if !parked && s.unread > 0 { // Count the data once it is read, or once the program is parked.
		return r, false
	}
	if bytesIn == 0 {
		c.segments = s.segments // Skip retransmitted segments, which carry no new bytes.
		// A new connection without data counts as a request once its client has closed it or waits for a greeting.
		arrived = r.firstOnConnection && (s.state == tcpPeerClosed || now.Sub(c.firstSeen) >= greetingWait)
		c.firstRequestReported = c.firstRequestReported || arrived
		return r, arrived
	}

	r.totalBytes = int(bytesIn)
	r.bytesPerSegment = int(bytesIn / max(s.segments-c.segments, 1))
	r.pong = bytesIn <= pingSize && (c.pinged || bytesOut > 0)
	c.web = c.web || s.sent == 0 && s.received >= minRequestSize
	c.received = s.received
	c.segments = s.segments
	c.firstRequestReported = true
	c.pinged = false

	r.pending = bytesOut == 0 || s.unread > 0
	expectsAnswer := r.firstOnConnection || bytesIn >= minRequestSize
	// A client's last message of a handshake gets no answer. If a sample falls just before it, it looks like a request.
	endsHandshake := !parked && s.sent > 0 && s.sent+s.received <= maxHandshake && now.Sub(c.firstSeen) < minIdleTimeout
	if r.pending && expectsAnswer && !endsHandshake {
		c.pendingSince = now
	}
	closing := s.state == tcpPeerClosed && !r.firstOnConnection && bytesIn <= pingSize // such as the close frame of a WebSocket
	return r, !closing
}

// unansweredSince reports whether any request that arrived at or after since is still unanswered.
func (t *traffic) unansweredSince(since time.Time) bool {
	for _, c := range t.connections {
		if !c.pendingSince.Before(since) {
			return true
		}
	}
	return false
}

// heldSocket is a connection with the pids of the processes that can read it.
type heldSocket struct {
	tcpSocket
	holders []int
}

// inbound finds the connections to the ports that a program listens on.
func inbound(all []tcpSocket, holders map[uint32][]int) map[endpoints]heldSocket {
	listeners := map[uint16][]tcpSocket{}
	for _, s := range all {
		if s.state == tcpListening && holders[s.inode] != nil {
			listeners[s.local.Port()] = append(listeners[s.local.Port()], s)
		}
	}
	acceptors := func(at netip.AddrPort) (pids []int) {
		for _, l := range listeners[at.Port()] {
			if l.local.Addr().IsUnspecified() || l.local == at {
				pids = slices.Concat(pids, holders[l.inode])
			}
		}
		return pids
	}
	found := map[endpoints]heldSocket{}
	for _, s := range all {
		key := endpoints{s.local, s.remote}
		pids := acceptors(s.local)
		switch {
		case s.state == tcpListening:
		case pids != nil && holders[s.inode] != nil: // A process of the program has accepted it.
			found[key] = heldSocket{s, holders[s.inode]}
		case pids != nil: // No process has it open, so attribute it to those that listen.
			found[key] = heldSocket{s, pids}
		case s.state == tcpClosed && s.local.Addr() == s.remote.Addr() && acceptors(s.remote) != nil:
			// A client on this host closed first, so the kernel remembers only its end.
			key = endpoints{s.remote, s.local}
			if _, open := found[key]; !open {
				found[key] = heldSocket{tcpSocket: s}
			}
		}
	}
	return found
}

// resetToUnread sets the baseline for a program that is already parked, so that only unread data counts as new.
func (t *traffic) resetToUnread(now time.Time, all []tcpSocket, holders map[uint32][]int) {
	t.connections = map[endpoints]*connection{}
	for key, s := range inbound(all, holders) {
		if s.inode != 0 { // A connection that is not accepted yet has no inode, and will count as new.
			t.connections[key] = &connection{
				lastSeen:             now,
				firstRequestReported: true,
				received:             s.received - s.unread,
				segments:             s.segments,
				sent:                 s.sent,
			}
		}
	}
}
