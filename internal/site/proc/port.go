package proc

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Port is a listening socket, and one descriptor by which a process holds it. Finding it reads the kernel's socket
// table, which takes milliseconds. Checking it again takes one system call.
type Port struct {
	Listener
	pid        int
	descriptor string // its path in /proc
	ownNetwork bool   // it is in this process's network namespace, which a socket never leaves
}

// FindPort returns the socket with which one of the processes listens on a TCP port.
func FindPort(pids []int, port int) (*Port, error) {
	if len(pids) == 0 {
		return nil, fmt.Errorf("it has no running process that could listen on port %d", port)
	}
	var others []string
	for _, l := range Listening(pids) {
		if l.Port != port {
			others = append(others, strconv.Itoa(l.Port))
			continue
		}
		for _, pid := range pids {
			for _, fd := range readDirNames(Path(pid, "fd")) {
				if p := (&Port{Listener: l, pid: pid, descriptor: Path(pid, "fd/"+fd)}); p.Held() {
					p.ownNetwork = NetNamespace(pid) == NetNamespace(os.Getpid())
					return p, nil
				}
			}
		}
	}
	if others == nil {
		return nil, fmt.Errorf("it does not listen on port %d, nor on any other yet", port)
	}
	slices.Sort(others)
	return nil, fmt.Errorf("it does not listen on port %d, but on %s", port, strings.Join(slices.Compact(others), ", "))
}

// Held reports whether the process still has the socket open. No other user can bind the port until then.
func (p *Port) Held() bool {
	target, _ := os.Readlink(p.descriptor)
	return target == fmt.Sprintf("socket:[%d]", p.inode)
}

// Dial connects to the socket, and never returns a connection to another that has taken its port.
func (p *Port) Dial(ctx context.Context) (conn *net.TCPConn, err error) {
	dial := func() error {
		dialer := net.Dialer{Timeout: 5 * time.Second, KeepAlive: -1} // A peer on this host cannot vanish unnoticed.
		c, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(p.IP.String(), strconv.Itoa(p.Port)))
		conn, _ = c.(*net.TCPConn)
		return err
	}
	if p.ownNetwork {
		err = dial()
	} else {
		err = InNetwork(p.pid, "its container has a network of its own, which only a server that is root can enter", dial)
	}
	if err == nil && !p.Held() { // A check before the connection would leave a gap.
		_ = conn.Close()
		return nil, fmt.Errorf("it no longer listens on port %d", p.Port)
	}
	return conn, err
}
