package shim

import (
	"context"
	"fmt"
	"net"
	"os"
	"syscall"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// dial connects to a port on which a process of the member listens. It refuses the machine's other ports,
// because access to a task must not give access to them.
func (s *shim) dial(port int) (*os.File, error) {
	if port == runner.ChannelPort {
		return s.openChannel()
	}
	root := os.Getpid()
	if s.inContainer() {
		root = s.containerInit()
		if root == 0 {
			return nil, fmt.Errorf("its container is not running")
		}
	}
	p, err := proc.FindPort(proc.ScanDescendants(root), port)
	if err != nil {
		return nil, err
	}
	conn, err := p.Dial(context.Background())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.File()
}

// openChannel returns a socket that writes to the program's standard input, and reads its standard output.
func (s *shim) openChannel() (*os.File, error) {
	syscall.ForkLock.RLock() // No child may inherit the descriptors.
	defer syscall.ForkLock.RUnlock()
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return nil, err
	}
	syscall.CloseOnExec(pair[1])
	ours, theirs := os.NewFile(uintptr(pair[0]), "channel"), os.NewFile(uintptr(pair[1]), "channel")
	defer ours.Close()
	conn, err := net.FileConn(ours)
	if err != nil {
		closeAll(theirs)
		return nil, err
	}
	s.channel.Attach(conn)
	go func() {
		defer conn.Close()
		_ = s.forwardInput(conn.(*net.UnixConn), conn) // The server skips its Response, like any line that is not a report.
	}()
	return theirs, nil
}
