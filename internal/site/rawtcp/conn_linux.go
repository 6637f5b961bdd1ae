//go:build !race

package rawtcp

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxTransfer bounds the bytes of one system call, during which the scheduler cannot preempt its thread.
const maxTransfer = 128 << 10

// Wrap returns a connection that behaves like c, and has all its methods. Only a *net.TCPConn is changed.
func Wrap(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	w := &conn{TCPConn: tcp}
	w.in.poll, w.in.attempt = raw.Read, w.in.receive
	w.out.poll, w.out.attempt = raw.Write, w.out.send
	return w
}

type conn struct {
	*net.TCPConn
	in, out direction
}

func (c *conn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return c.TCPConn.Read(b)
	}
	n, err := c.in.transfer(b)
	if err != nil {
		return n, c.opError("read", err)
	}
	if n == 0 {
		return 0, io.EOF
	}
	return n, nil
}

func (c *conn) Write(b []byte) (int, error) {
	n, err := c.out.transfer(b)
	if err != nil {
		return n, c.opError("write", err)
	}
	return n, nil
}

// opError returns the error that package net would. net/http branches on its fields.
func (c *conn) opError(op string, err error) error {
	if raw, ok := errors.AsType[*net.OpError](err); ok {
		err = raw.Err
	} else {
		err = os.NewSyscallError(op, err)
	}
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

// direction is the reading or the writing half of a connection. It holds the state of the call in progress, because a
// closure would be allocated for each call.
type direction struct {
	poll    func(attempt func(fd uintptr) bool) error // repeats attempt whenever the socket is ready, until it is done
	attempt func(fd uintptr) (done bool)

	mu    sync.Mutex
	rest  []byte // not yet filled, or not yet sent
	errno syscall.Errno
}

func (d *direction) transfer(b []byte) (n int, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rest, d.errno = b, 0
	if err = d.poll(d.attempt); err == nil && d.errno != 0 {
		err = d.errno
	}
	n, d.rest = len(b)-len(d.rest), nil
	return n, err
}

func (d *direction) receive(fd uintptr) (done bool) {
	d.call(unix.SYS_RECVFROM, fd, unix.MSG_DONTWAIT)
	return d.errno != unix.EAGAIN
}

func (d *direction) send(fd uintptr) (done bool) {
	for d.errno = 0; len(d.rest) > 0 && d.errno == 0; {
		d.call(unix.SYS_SENDTO, fd, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	}
	return d.errno != unix.EAGAIN
}

// call makes recvfrom(2) or sendto(2) on d.rest, which must not be empty, and advances it.
func (d *direction) call(trap, fd, flags uintptr) {
	size := uintptr(min(len(d.rest), maxTransfer))
	var n uintptr
	for d.errno = unix.EINTR; d.errno == unix.EINTR; {
		n, _, d.errno = syscall.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(&d.rest[0])), size, flags, 0, 0) //nolint:gosec // The kernel takes a raw pointer.
	}
	if d.errno == 0 {
		d.rest = d.rest[n:]
	}
}
