package openai

import (
	"crypto/tls"
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// writableBytes returns how many bytes a connection takes at least without blocking, or 0 if that is unknown.
//
// Linux calls a socket writable while at least a third of its send buffer is free, and that buffer begins at 16 KiB or more.
func writableBytes(c net.Conn) (n int) {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	socket, ok := c.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { // It fails if the connection is closed.
		// unix.Poll would wake the runtime's monitor thread: see package rawtcp.
		poll, noWait := unix.PollFd{Fd: int32(fd), Events: unix.POLLOUT}, unix.Timespec{}
		_, _, errno := syscall.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&poll)), 1, uintptr(unsafe.Pointer(&noWait)), 0, 0, 0) //nolint:gosec // The kernel takes raw pointers.
		if errno == 0 && poll.Revents == unix.POLLOUT {
			n = 4 << 10
		}
	})
	return n
}
