package server

import (
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// A client that trickles its headers or body is disconnected.
func TestSlowClients(t *testing.T) {
	for what, send := range map[string]string{"headers": "GET / HTTP/1.1\r\nHost: x\r\n", "a body": "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n"} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server, end := net.Pipe()
				defer end.Close()
				l := &oneConn{conns: make(chan net.Conn, 1), closed: make(chan struct{})}
				l.conns <- server
				h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					http.Error(w, fmt.Sprint(r.Body.Read(make([]byte, 100))), 400)
				})
				srv := newHTTPServer(t.Context(), h, slog.New(slog.DiscardHandler))
				go srv.Serve(l) //nolint:errcheck // ends when it is closed
				defer srv.Close()
				sent := make(chan struct{})
				go func() {
					defer close(sent)
					end.Write([]byte(send)) //nolint:errcheck // it may be cut
					for {
						if time.Sleep(5 * time.Second); what == "headers" {
							if _, err := end.Write([]byte("X")); err != nil {
								return
							}
						} else {
							return
						}
					}
				}()
				began := time.Now()
				buf := make([]byte, 4096)
				for {
					if _, err := end.Read(buf); err != nil {
						break
					}
				}
				if took := time.Since(began); took < 5*time.Second || took > time.Minute {
					t.Errorf("the connection was closed after %s", took)
				}
				<-sent // synctest requires all goroutines to finish.
			})
		})
	}
}

// oneConn is a listener for in-memory connections.
type oneConn struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *oneConn) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *oneConn) Close() error {
	select {
	case <-l.closed:
	default:
		close(l.closed)
	}
	return nil
}

func (l *oneConn) Addr() net.Addr { return &net.TCPAddr{} }
