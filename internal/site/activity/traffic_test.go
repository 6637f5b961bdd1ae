package activity

import (
	"slices"
	"testing"
	"time"
)

func TestRequestsFromCounters(t *testing.T) {
	open := func(received, unread, sent int64) *tcpSocket {
		return &tcpSocket{local: address(8888), remote: address(40000), state: tcpOpen, received: received, unread: unread, sent: sent}
	}
	clientSide := &tcpSocket{local: address(40000), remote: address(8888), state: tcpClosed}
	for name, c := range map[string]struct {
		samples    []*tcpSocket // nil if the connection is not listed
		want       []int        // bytes of each request
		unanswered bool
	}{
		"pending request":         {[]*tcpSocket{open(100, 0, 0)}, []int{100}, true},
		"answered request":        {[]*tcpSocket{open(100, 0, 0), open(100, 0, 50)}, []int{100}, false},
		"unread data is deferred": {[]*tcpSocket{open(100, 100, 0)}, nil, false},
		// A ZeroMQ handshake ends with a message from the client that gets no answer. The sizes are a Jupyter client's.
		"sample within a handshake": {[]*tcpSocket{open(64, 0, 107), open(143, 0, 107)}, []int{64, 79}, false},
		"handshake is read late":    {[]*tcpSocket{open(143, 79, 107), open(143, 0, 107)}, []int{143}, false},
		"request after a handshake": {[]*tcpSocket{open(143, 0, 107), open(743, 0, 107)}, []int{143, 600}, true},
		"second short request":      {[]*tcpSocket{open(70, 0, 160), open(140, 0, 160)}, []int{70, 70}, true},
		"connection vanishes":       {[]*tcpSocket{open(100, 0, 0), nil}, []int{100}, false},
		"address is reused":         {[]*tcpSocket{open(100, 0, 0), open(70, 0, 0)}, []int{100, 70}, true},
		"local client closed first": {[]*tcpSocket{clientSide, clientSide}, []int{0}, false},
	} {
		var tr traffic
		var got []int
		start := time.Unix(1e9, 0)
		for i, sample := range c.samples {
			all := []tcpSocket{{local: address(8888), state: tcpListening, inode: 1}}
			if sample != nil {
				all = append(all, *sample)
			}
			for _, r := range tr.update(start.Add(time.Duration(i)*time.Second), all, map[uint32][]int{1: {-1}}, false) {
				got = append(got, r.totalBytes)
			}
		}
		if unanswered := tr.unansweredSince(start); !slices.Equal(got, c.want) || unanswered != c.unanswered {
			t.Errorf("%s: got %v, unanswered %t; want %v, %t", name, got, unanswered, c.want, c.unanswered)
		}
	}
}

func TestOnlyUnreadDataIsNewAfterRestart(t *testing.T) {
	all := []tcpSocket{
		{local: address(8888), state: tcpListening, inode: 1},
		{local: address(8888), remote: address(40000), state: tcpOpen, inode: 2, received: 500, unread: 80},
	}
	holders := map[uint32][]int{1: {-1}}
	var tr traffic
	tr.resetToUnread(time.Unix(1, 0), all, holders)
	if got := tr.update(time.Unix(2, 0), all, holders, true); len(got) != 1 || got[0].totalBytes != 80 {
		t.Errorf("got %+v, want one request of 80 bytes", got)
	}
}

func TestPeriod(t *testing.T) {
	for name, c := range map[string]struct {
		size    int
		seconds []int64
		want    time.Duration
	}{
		"regular":                  {100, []int64{10, 20}, 10 * time.Second},
		"bursts count once":        {100, []int64{10, 10, 20}, 10 * time.Second},
		"expired":                  {100, []int64{10, 20, 100}, 0},
		"alternating requests":     {100, []int64{10, 13, 23}, 0},
		"two clients' connections": {0, []int64{10, 13, 23}, 10 * time.Second},
	} {
		s := series{Size: c.size, Last: time.Unix(0, 0)}
		for _, second := range c.seconds {
			s.add(time.Unix(second, 0))
		}
		if s.Period != c.want {
			t.Errorf("%s: got %s, want %s", name, s.Period, c.want)
		}
	}
}

func TestSeriesAreBounded(t *testing.T) {
	var p polls
	for port := range uint16(1000) {
		p.record(time.Unix(int64(port), 0), request{port: port, bytesPerSegment: 100}, false)
	}
	if len(p) > maxSeries || p.find(900, 100) == nil {
		t.Errorf("got %d series, want the latest ones and at most %d", len(p), maxSeries)
	}
}
