package client

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// SocketPrefix starts the address of a Unix socket, as in "unix:/run/gpupool/gpupool.sock".
const SocketPrefix = "unix:"

// Here reports whether the client reaches its server through a Unix socket. The server is then on this machine, and
// identifies the caller by its Unix user.
func (c *Client) Here() bool { return strings.HasPrefix(c.name, SocketPrefix) }

// BySocket returns a function for [net/http.Transport.DialContext] that connects to the Unix socket at
// path, whatever address is requested.
func BySocket(path string) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (net.Conn, error) {
		at, done, err := SocketAt(path)
		if err != nil {
			return nil, &net.OpError{Op: "dial", Net: "unix", Err: err}
		}
		defer done()
		return new(net.Dialer).DialContext(ctx, "unix", at)
	}
}

// maxSocketPath is a length of socket paths that every supported system accepts.
const maxSocketPath = 100

// SocketAt returns a path to a Unix socket that is short enough to bind or connect to. On Linux, a
// path over 100 bytes is replaced by one through an open descriptor of its directory. Call done to
// close that descriptor.
func SocketAt(path string) (at string, done func(), err error) {
	if len(path) <= maxSocketPath || runtime.GOOS != "linux" {
		return path, func() {}, nil
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return "", nil, err
	}
	return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(path)), func() { dir.Close() }, nil //nolint:errcheck // Nothing was written.
}
