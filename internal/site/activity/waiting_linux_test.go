package activity

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
)

func TestWhoAnswersWhileWaiting(t *testing.T) {
	const server = 1 << 30 // No process has this pid.
	listener := netip.MustParseAddrPort("127.0.0.1:8888")
	now := time.Now()
	polled := func(size int) polls {
		return polls{{Port: listener.Port(), Size: size, Last: now, Period: time.Second}}
	}
	for name, c := range map[string]struct {
		connections       int
		unread, sent      int64
		polls             polls
		waited            time.Duration
		ownClient, prompt bool
		want              bool
	}{
		"an HTTP request":              {connections: 1, unread: 90, waited: serveAfter, want: true},
		"a tab's open connection":      {connections: 1, unread: 900, sent: 500, polls: polled(1140), waited: time.Hour, want: true},
		"a tab that had stopped polls": {connections: 6, unread: 900, sent: 500, waited: time.Hour, want: true},
		"a borrower's long grace":      {connections: 1, unread: 90, waited: serveAnyWaitAfter, prompt: true, want: true},
		"a wake that has just begun":   {connections: 1, unread: 90},
		"a wake that preempts":         {connections: 1, unread: 90, waited: 30 * time.Second, prompt: true},
		"a cell for a kernel":          {connections: 1, unread: 900, sent: 125, polls: polled(8), waited: time.Hour},
		"the greeting of ssh":          {connections: 1, unread: 42, waited: time.Hour},
		"a request of its own process": {connections: 1, unread: 900, ownClient: true, waited: time.Hour},
		"a connection with no request": {connections: 1, sent: 500, polls: polled(1140), waited: time.Hour},
	} {
		p := program{polls: c.polls, sampledAt: now, waitingSince: now, holders: map[uint32][]int{1: {server}}}
		p.WaitsForJob = func() bool { return !c.prompt }
		s := &sockets{tcp: []tcpSocket{{local: listener, state: tcpListening, inode: 1}}}
		for i := range c.connections {
			client := netip.AddrPortFrom(listener.Addr(), uint16(40000+i))
			s.tcp = append(s.tcp, tcpSocket{local: listener, remote: client, state: tcpOpen, received: c.unread, unread: c.unread, sent: c.sent})
			if c.ownClient {
				s.tcp = append(s.tcp, tcpSocket{local: client, remote: listener, state: tcpOpen, inode: 1})
			}
		}
		if got := p.sampleWaiting(now.Add(c.waited), s); len(got) > 0 != c.want {
			t.Errorf("%s: got the processes %v, want some: %t", name, got, c.want)
		}
	}
}

func TestWaitingServerIsFencedAndThawed(t *testing.T) {
	f := newFixture(t)
	f.park()
	p := f.program()
	fencedWhileFrozen := make(chan bool, 1)
	p.CloseFence = func() error { fencedWhileFrozen <- proc.Stopped(f.pid); return nil }
	p.wakeReason, p.waitingSince = "a cell", time.Now().Add(-time.Hour)
	c, err := net.Dial("tcp", f.tcp.String())
	must(t, err)
	defer c.Close()
	fmt.Fprint(c, strings.Repeat("x", minRequestSize))
	eventually(t, "the server is thawed", func() bool {
		if p.mu.TryLock() {
			f.watcher.sample(p, socketCache{}, true)
		}
		return !proc.Stopped(f.pid)
	})
	if !<-fencedWhileFrozen {
		t.Error("it was thawed before the fence was closed")
	}
	p.samplingPaused.Store(true)
	f.watcher.Wait()
	if !proc.Stopped(f.pid) {
		t.Error("it was not frozen again")
	}
}
