package cluster

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// limitRetransmissions applies deadPeerTimeout to unacknowledged data, during which TCP sends no keep-alives.
func limitRetransmissions(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		// Sandboxes may lack the option, and the kernel's own limit then applies.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadPeerTimeout.Milliseconds()))
	})
}
