package shim

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// dial connects to a port on which a process of the member listens. It refuses the machine's other ports,
// because access to a task must not give access to them.
func (s *shim) dial(port int) (*os.File, error) {
	root := os.Getpid()
	if s.launch.Container != nil {
		root = s.containerInit()
		if root == 0 {
			return nil, fmt.Errorf("its container is not running")
		}
	}
	pids := proc.ScanDescendants(root)
	if len(pids) == 0 {
		return nil, fmt.Errorf("it has no running process that could listen on port %d", port)
	}
	listeners := proc.Listening(pids)
	i := slices.IndexFunc(listeners, func(l proc.Listener) bool { return l.Port == port })
	if i < 0 {
		var ports []string
		for _, l := range listeners {
			ports = append(ports, strconv.Itoa(l.Port))
		}
		slices.Sort(ports)
		if len(ports) == 0 {
			return nil, fmt.Errorf("it does not listen on port %d, nor on any other yet", port)
		}
		return nil, fmt.Errorf("it does not listen on port %d, but on %s", port, strings.Join(slices.Compact(ports), ", "))
	}
	return dialIn(pids[0], net.JoinHostPort(listeners[i].IP.String(), strconv.Itoa(port)))
}

// dialIn connects to an address in the network namespace of a process.
func dialIn(pid int, addr string) (f *os.File, err error) {
	err = proc.InNetwork(pid, "its container has a network of its own, which only a server that is root can enter", func() error {
		c, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(context.Background(), "tcp", addr)
		if err != nil {
			return err
		}
		defer c.Close()
		f, err = c.(*net.TCPConn).File()
		return err
	})
	return f, err
}
