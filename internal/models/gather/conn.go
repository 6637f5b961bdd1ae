// Package gather lets the tokens of a stream gather in its socket, so that a busy gateway can relay several at once.
// Its cost is constant for each connection.
package gather

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// mutedBytes is the low-water mark of a muted socket. It is well below the default size of a receive buffer, which Linux
// would otherwise enlarge.
const mutedBytes = 16 << 10

// Conn is a connection to an engine or a remote, in which the gateway can let tokens gather.
//
// Go's poller wakes a thread for all data that arrives, even while no goroutine reads it, and that costs as much as the
// read and the write together. So Gather mutes the socket with SO_RCVLOWAT, until a Read would have to wait.
type Conn struct {
	net.Conn
	socket  syscall.RawConn // nil for a tunnel, such as a pod's port forwarding
	drained atomic.Bool     // the last Read took all that had arrived
	muted   atomic.Bool
}

// NewConn wraps a connection.
func NewConn(conn net.Conn) *Conn {
	c := &Conn{Conn: conn}
	if s, ok := conn.(syscall.Conn); ok {
		c.socket, _ = s.SyscallConn() // It fails only for a zero value.
	}
	return c
}

// Gather sleeps, unless the last Read may have left data behind, which has then waited already. A tunnel always may,
// since it returns one frame at a time.
func (c *Conn) Gather(d time.Duration) {
	if c.socket == nil || !c.drained.Load() {
		return
	}
	if !c.muted.Swap(true) {
		c.setLowWater(mutedBytes)
	}
	time.Sleep(d)
}

func (c *Conn) Read(b []byte) (n int, err error) {
	wouldWait := true
	if c.muted.Load() {
		n, err = c.readWithoutWaiting(b)
		if wouldWait = n == 0 && err == nil; wouldWait {
			c.muted.Store(false)
			c.setLowWater(1)
		}
	}
	if wouldWait {
		n, err = c.Conn.Read(b)
	}
	c.drained.Store(n < len(b))
	return n, err
}

// readWithoutWaiting reads until the socket is empty, because a read can itself bring more: it acknowledges the data, which an
// engine with Nagle's algorithm waits for before it sends the rest.
//
// It leaves an end of file or a closed connection to the next read, which finds it again. The kernel reports a reset only once.
func (c *Conn) readWithoutWaiting(b []byte) (n int, err error) {
	_ = c.socket.Control(func(fd uintptr) {
		for got := 1; got > 0 && n < len(b); n += max(got, 0) {
			got, err = unix.Read(int(fd), b[n:])
		}
	})
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EINTR) {
		return n, nil
	}
	return n, os.NewSyscallError("read", err)
}

// setLowWater ignores errors: the connection is closed, or the system lacks the option and wakes the poller as before.
func (c *Conn) setLowWater(bytes int) {
	_ = c.socket.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVLOWAT, bytes) })
}
