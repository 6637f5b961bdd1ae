package shim

import (
	"context"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// dial connects to a port that a process of the member listens on: other ports of the machine
// are not for whoever may reach this member.
func (s *shim) dial(port int) (*os.File, error) {
	root := os.Getpid()
	if s.launch.Container != nil {
		if root = s.containerInit(); root == 0 {
			return nil, fmt.Errorf("its container is not there yet, or no longer")
		}
	}
	pids := proc.Below(root)
	if len(pids) == 0 {
		return nil, fmt.Errorf("none of its processes is found that could listen on port %d", port)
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

// dialIn connects to an address in the network that a process sees.
func dialIn(pid int, addr string) (f *os.File, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err = enterNetwork(pid); err != nil { // this thread is not used again, then or else
			return
		}
		var c net.Conn
		if c, err = (&net.Dialer{Timeout: 5 * time.Second}).DialContext(context.Background(), "tcp", addr); err == nil {
			f, err = c.(*net.TCPConn).File()
			c.Close() //nolint:errcheck // the file stays open
		}
	}()
	<-done
	return f, err
}

// enterNetwork lets this goroutine see the network of a process. It must end then.
func enterNetwork(pid int) error {
	const own = "/proc/self/ns/net"
	theirs := fmt.Sprintf("/proc/%d/ns/net", pid)
	a, err1 := os.Readlink(own)
	b, err2 := os.Readlink(theirs)
	if err1 == nil && err2 == nil && a == b {
		return nil
	}
	ns, err := os.Open(theirs)
	if err != nil {
		return err
	}
	defer ns.Close()
	runtime.LockOSThread() // for good: the thread ends with the goroutine
	if err := setNetwork(int(ns.Fd())); err != nil {
		return fmt.Errorf("its container has a network of its own, which only a server that is root can enter: %w", err)
	}
	return nil
}
