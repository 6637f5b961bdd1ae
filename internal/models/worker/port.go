package worker

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"strconv"
	"syscall"
)

// Engine ports lie below Linux's ephemeral range, and above the ports assigned to gang-scheduled tasks. vLLM binds its
// port up to minutes after it was chosen, and in that time the kernel could give an ephemeral port to any outgoing
// connection. Some releases of SGLang refuse ports above the ephemeral range.
const firstPort, lastPort = 31000, 32767

// reservePort finds an unused port for an engine. No other worker on the machine chooses the same one until the
// reservation is closed. Other programs can still take it; see checkListener.
func reservePort() (port int, reservation io.Closer, err error) {
	const count = lastPort - firstPort + 1
	offset := rand.IntN(count)
	for i := range count {
		port = firstPort + (offset+i)%count
		if reservation, err = reserve(port); err == nil {
			return port, reservation, nil
		}
	}
	return 0, nil, fmt.Errorf("no port from %d to %d is free for the engine: %w", firstPort, lastPort, err)
}

// reserve locks a port with an abstract Unix socket, which has the same scope as the port (the network namespace) and
// is released when its process dies. Only Linux has them.
func reserve(port int) (io.Closer, error) {
	var lock io.Closer = io.NopCloser(nil)
	if runtime.GOOS == "linux" {
		var err error
		if lock, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Name: "@gpupool-engine-port-" + strconv.Itoa(port)}); err != nil {
			return nil, err
		}
	}
	// Go would reuse a port that is in TIME_WAIT, but an engine without SO_REUSEADDR cannot.
	strict := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		controlErr := c.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 0) })
		return cmp.Or(controlErr, err)
	}}
	probe, err := strict.Listen(context.Background(), "tcp", "127.0.0.1:"+strconv.Itoa(port))
	if err != nil {
		lock.Close() //nolint:errcheck // the other error says more
		return nil, err
	}
	return lock, probe.Close()
}
