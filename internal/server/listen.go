package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/notify"
)

// This file binds the server's TCP port and Unix socket.

// listen binds the API's address. Any local user could occupy that port while the server is down. If the port is in use
// and all users can reach the Unix socket, the server falls back to a free port; see rebindPort.
func (s *Server) listen(ctx context.Context) (err error) {
	addr := s.opts.Config.Server.Listen
	if s.opts.Config.Journal.Shared() { // A replica that is down must refuse connections, so that they go to another.
		s.listener, err = notify.ListenUnstored(ctx, addr)
	} else {
		s.listener, err = notify.Listen(ctx, addr)
	}
	s.portInUse = errors.Is(err, syscall.EADDRINUSE)
	// A socket inside the data directory is private to the server's user.
	hasPublicSocket := s.unixListener != nil && filepath.Dir(s.socket) != filepath.Clean(s.opts.Config.Server.Data)
	switch {
	case s.portInUse && hasPublicSocket:
		host, port, _ := net.SplitHostPort(addr)
		s.opts.Log.Error("another program is using the API's port; serving on another port until it is free",
			"address", addr, "socket", s.socket, "who", "ss -ltnp 'sport = :"+port+"'")
		s.listener, err = new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
		return err
	case s.portInUse:
		return fmt.Errorf("%s is in use by another program: stop that, or give another address with --listen (port 0 takes a free one)", addr)
	case err != nil:
		return fmt.Errorf("cannot listen on %s: %w; expected an address such as 127.0.0.1:8470", addr, err)
	}
	return nil
}

// rebindPort also serves on the configured port as soon as that is free.
func (s *Server) rebindPort(ctx context.Context, srv *http.Server, interval time.Duration) {
	for {
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return
		}
		if l, err := new(net.ListenConfig).Listen(ctx, "tcp", s.opts.Config.Server.Listen); err == nil {
			s.opts.Log.Info("the API is back on its configured port", "address", l.Addr().String())
			s.access.Serve(srv, l) //nolint:errcheck // It always returns an error at shutdown.
			return
		}
	}
}

// listenUnix opens the Unix socket for local users, without which they need a token. Servers that share a data
// directory get numbered sockets.
func (s *Server) listenUnix(ctx context.Context) {
	basePath := s.opts.Config.Server.Socket
	if basePath == "" {
		return
	}
	var err error
	s.socket = basePath
	for n := 2; ; n++ {
		s.unixListener, err = access.ListenUnix(ctx, s.socket)
		if !errors.Is(err, access.ErrSocketInUse) || !s.opts.Config.Journal.Shared() {
			break
		}
		s.socket = fmt.Sprintf("%s.%d", basePath, n)
	}
	if err != nil {
		s.socket = ""
		s.opts.Log.Warn("cannot listen on the Unix socket: local users need a token", "err", err)
	}
}

// rebindInterval is the interval between attempts to bind a port that is in use.
const rebindInterval = 10 * time.Second
