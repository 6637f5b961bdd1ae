package access

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// ErrTaken is why a server does not listen where another does.
var ErrTaken = errors.New("another server is listening")

// ListenHere listens on a Unix socket, for the people of this machine. Who may reach it is said by
// the folder that it is in; who someone is, by the kernel.
func ListenHere(ctx context.Context, path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { //nolint:gosec // others pass through it; a data folder is there, and closed
		return nil, fmt.Errorf("cannot create the socket's directory: %w", err)
	}
	if c, err := client.BySocket(path)(ctx, "unix", ""); err == nil {
		c.Close() //nolint:errcheck // nothing was said
		return nil, fmt.Errorf("%w at %s", ErrTaken, path)
	}
	return datadir.Listen(ctx, path, 0o666)
}

// Know tells the calls of a connection who is there, where the kernel knows it. That is found out
// once, at the first call without a token.
func (a *Access) Know(ctx context.Context, c net.Conn) context.Context {
	unix, is := c.(*net.UnixConn)
	if !is {
		a.crowd.enter(c, others)
		return ctx
	}
	peer, err := peerOf(unix)
	a.crowd.enter(c, int64(peer.UID))
	return auth.WithPeer(ctx, sync.OnceValues(func() (auth.Identity, error) {
		if err != nil {
			return auth.Identity{}, fmt.Errorf("cannot get the peer's credentials: %w", err)
		}
		return a.people.Identify(peer)
	}))
}

// ByToken lets admins of this machine call as with the admin token, and nobody else without one:
// for servers that pass calls on to another machine, which has users of its own.
func (a *Access) ByToken(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, is, err := auth.ByPeer(r.Context())
		if is && err == nil && id.Role == work.RoleAdmin && r.Header.Get("Authorization") == "" {
			if token, err := a.admin.token(); err == nil {
				r.Header.Set("Authorization", "Bearer "+token)
			}
		}
		next.ServeHTTP(w, r.WithContext(auth.WithPeer(r.Context(), nil)))
	})
}

// control does something with the descriptor of a connection.
func control(c syscall.Conn, f func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var inside error
	err = raw.Control(func(fd uintptr) { inside = f(int(fd)) })
	return errors.Join(err, inside)
}
