package activity

import (
	"net/netip"
	"testing"
	"time"
)

// simulation is a program that listens on port 8888 and answers at once, with its kernel counters.
type simulation struct {
	program
	now  time.Time
	open map[uint16]*tcpSocket
}

func newSimulation() *simulation {
	b := &simulation{now: time.Unix(1e9, 0), open: map[uint16]*tcpSocket{}}
	b.holders = map[uint32][]int{1: {-1}}
	b.tick()
	return b
}

func address(port uint16) netip.AddrPort {
	return netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port)
}

// receive lets a request arrive from a port, one segment for each size.
func (b *simulation) receive(from uint16, sizes ...int64) *tcpSocket {
	s := b.open[from]
	if s == nil {
		s = &tcpSocket{local: address(8888), remote: address(from), state: tcpOpen}
		b.open[from] = s
	}
	for _, size := range sizes {
		s.received, s.segments = s.received+size, s.segments+1
	}
	if b.parkedAt.IsZero() {
		s.sent += 300
	}
	return s
}

// tick advances by a second. It reports whether a running program is in use, or a parked one must be woken.
func (b *simulation) tick() bool {
	b.now = b.now.Add(time.Second)
	s := &sockets{tcp: []tcpSocket{{local: address(8888), state: tcpListening, inode: 1}}}
	for _, c := range b.open {
		s.tcp = append(s.tcp, *c)
	}
	if b.parkedAt.IsZero() {
		return b.sampleUse(b.now, s)
	}
	b.wakeReason = ""
	b.sampleParked(b.now, s)
	return b.wakeReason != ""
}

func (b *simulation) tickTwice() bool {
	first := b.tick()
	return b.tick() || first
}

// jupyterLab plays one second of the idle tab in DESIGN.md.
func (b *simulation) jupyterLab(second int) {
	if sizes := map[int][]int64{0: {1138}, 1: {1143}, 5: {1154}, 6: {1209, 1794}, 8: {1136}, 9: {1137}}[second%10]; sizes != nil {
		b.receive(40000, sizes...)
	}
	if second%61 == 60 {
		b.receive(40001, 1131)
		b.receive(40000, 1140)
	}
	switch second % 30 {
	case 20:
		b.open[40002].sent += 2
	case 21:
		b.open[40002].received += 6
	}
}

func TestIdleTab(t *testing.T) {
	for _, parkAt := range []int{36, 50, 1800} {
		b := newSimulation()
		b.receive(40002, 1099) // the WebSocket
		for second := range 3600 {
			if second == parkAt {
				b.parkedAt = b.now
			}
			b.jupyterLab(second)
			if b.tick() && second >= 35 {
				t.Fatalf("parked after %d s: the tab counts as activity after %d s", parkAt, second)
			}
		}
		if b.receive(40000, 1138).segments++; b.tick() {
			t.Errorf("parked after %d s: a poll that was retransmitted wakes it", parkAt)
		}
		if b.receive(40002, 520); !b.tick() {
			t.Errorf("parked after %d s: a cell does not wake it", parkAt)
		}
	}
}

// However soon an idle task is parked, its tab does not wake it.
func TestTabIsLearnedBeforeParking(t *testing.T) {
	for start := range 61 {
		b, unused := newSimulation(), 0
		b.receive(40002, 1099)
		for second := start; second < start+300; second++ {
			b.jupyterLab(second)
			used := b.tick()
			if used && !b.parkedAt.IsZero() {
				t.Fatalf("watched from second %d: woken in second %d", start, second)
			}
			if unused++; used {
				unused = 0
			}
			if unused == 5 {
				b.parkedAt = b.now
			}
		}
		if b.parkedAt.IsZero() {
			t.Errorf("watched from second %d: never parked", start)
		}
	}
}

func TestPollsOnClosedConnections(t *testing.T) {
	b := newSimulation()
	for i := range uint16(20) {
		b.receive(40000 + i).state = tcpClosed
		if used := b.tick(); used != (i < 3) {
			t.Errorf("poll %d: active = %t", i, used)
		}
		b.tick()
	}
	b.parkedAt = b.now
	for i := range uint16(20) {
		if b.receive(41000+i, 95+int64(i%3)*4); b.tickTwice() {
			t.Errorf("poll %d wakes it", i)
		}
	}
	if b.receive(42000, 160); !b.tick() {
		t.Error("another request does not wake it")
	}
}

func TestIrregularRequestsAreNotPolls(t *testing.T) {
	b := newSimulation()
	for _, pause := range []int{3, 20, 8, 45, 12, 30} {
		if b.receive(40000, 600); !b.tick() {
			t.Errorf("a request repeated at irregular times does not count as activity, before a pause of %d s", pause)
		}
		for range pause {
			b.tick()
		}
	}
	b = newSimulation()
	b.parkedAt = b.now
	for i := range uint16(10) {
		if b.receive(41000+i, 70); !b.tick() {
			t.Errorf("request %d of a user who parks the task after each does not wake it", i)
		}
	}
}

func TestPollsExpire(t *testing.T) {
	b := newSimulation()
	for range 5 {
		b.receive(40000, 90)
		b.tick()
	}
	b.parkedAt, b.now = b.now, b.now.Add(time.Minute)
	if b.receive(40000, 90); !b.tick() {
		t.Error("a request of the size of a poll that has stopped does not wake it")
	}
}

func TestUnansweredRequestIsUse(t *testing.T) {
	b := newSimulation()
	cell := b.receive(40000, 300)
	cell.sent = 0
	b.tick()
	if b.now = b.now.Add(10 * time.Minute); !b.tick() {
		t.Error("a running cell does not count as activity")
	}
	if cell.sent = 200; b.tick() {
		t.Error("a finished cell still counts as activity")
	}
}

func TestWakeConditions(t *testing.T) {
	for name, c := range map[string]struct {
		happen func(*simulation)
		wakes  bool
	}{
		"a client that waits for a greeting":  {func(b *simulation) { b.receive(40001) }, true},
		"a short line":                        {func(b *simulation) { b.receive(40000, 3) }, true},
		"a client that leaves":                {func(b *simulation) { b.receive(40000, 8).state = tcpPeerClosed }, false},
		"a ping and pong between two samples": {func(b *simulation) { b.receive(40000, 6).sent += 2 }, false},
		"another program's port":              {func(b *simulation) { b.receive(40001, 80).local = address(9999) }, false},
	} {
		b := newSimulation()
		b.receive(40000, 80)
		b.tick()
		b.parkedAt = b.now
		if c.happen(b); b.tickTwice() != c.wakes {
			t.Errorf("%s: wakes is %t", name, !c.wakes)
		}
	}
}

func TestCPUMeter(t *testing.T) {
	for name, c := range map[string]struct {
		used, runnable time.Duration // in each second
		computes       bool
	}{
		"polls":                        {20 * time.Millisecond, 200 * time.Millisecond, false},
		"a fifth of a core":            {200 * time.Millisecond, 200 * time.Millisecond, true},
		"a loop on an overloaded host": {30 * time.Millisecond, time.Second, true},
	} {
		var m cpuMeter
		for i := range 20 {
			got := m.add(cpuReading{time.Unix(int64(i), 0), time.Duration(i) * c.used, map[int]time.Duration{1: time.Duration(i) * c.runnable}})
			if i >= 4 && got != c.computes {
				t.Errorf("%s, after %d s: computes is %t", name, i, got)
			}
		}
	}
}
