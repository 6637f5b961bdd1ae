package openai

import (
	"crypto/tls"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// acceptDelay returns how long a connection that was just accepted has waited in the kernel's backlog.
func acceptDelay(c net.Conn) (delay time.Duration) {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	if socket, ok := c.(syscall.Conn); ok {
		raw, _ := socket.SyscallConn() // It fails only for a zero value.
		_ = raw.Control(func(fd uintptr) {
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				delay = time.Duration(info.Last_data_recv) * time.Millisecond
			}
		})
	}
	return delay
}
