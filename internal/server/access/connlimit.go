package access

import (
	"net"
	"net/http"
	"sync"

	"golang.org/x/sys/unix"
)

// connLimiter limits the open connections of each local user, and of all TCP clients together, so that clients cannot
// exhaust the file descriptors that tasks and the journal need.
type connLimiter struct {
	limit int

	mu    sync.Mutex
	open  map[int64]int // by UID
	owner map[net.Conn]int64
}

// remoteUID is the pseudo-UID of all TCP clients.
const remoteUID = -1

func newConnLimiter() *connLimiter {
	l := &connLimiter{limit: 1000, open: map[int64]int{}, owner: map[net.Conn]int64{}}
	var fileLimit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &fileLimit); err == nil {
		l.limit = int(min(fileLimit.Cur/4, 100_000))
	}
	return l
}

// add counts a connection, and closes it if uid is over the limit.
func (l *connLimiter) add(c net.Conn, uid int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.owner[c] = uid
	l.open[uid]++
	limit := l.limit
	if uid == remoteUID { // Batches of model requests wait on open connections.
		limit *= 2
	}
	if l.open[uid] > limit {
		_ = c.Close()
	}
}

// ConnState is the http.Server.ConnState hook. It stops counting closed and hijacked connections; api.Limits bounds the
// hijacked ones.
func (a *Access) ConnState(c net.Conn, state http.ConnState) {
	l := a.conns
	l.mu.Lock()
	defer l.mu.Unlock()
	uid, counted := l.owner[c]
	if !counted || state != http.StateClosed && state != http.StateHijacked {
		return
	}
	delete(l.owner, c)
	l.open[uid]--
	if l.open[uid] == 0 {
		delete(l.open, uid)
	}
}
