package access

import (
	"net"
	"net/http"
	"testing"
	"time"
)

// A user at the connection limit is rejected until a connection closes. Other clients are not affected.
func TestConnectionLimit(t *testing.T) {
	a := &Access{conns: newConnLimiter()}
	a.conns.limit = 2
	srv := &http.Server{Handler: http.NotFoundHandler(), ConnContext: a.ConnContext, ConnState: a.ConnState, ReadHeaderTimeout: time.Minute}
	defer srv.Close()
	t.Chdir(t.TempDir()) // A relative path stays within the length limit for sockets.
	socket, err := ListenUnix(t.Context(), "s")
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range []net.Listener{socket, tcp} {
		go a.Serve(srv, l) //nolint:errcheck // It returns when srv is closed.
	}
	request := func(l net.Listener) (net.Conn, bool) {
		t.Helper()
		c, err := net.Dial(l.Addr().Network(), l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		c.Write([]byte("GET / HTTP/1.1\r\nHost: here\r\n\r\n")) //nolint:errcheck // The read below detects a failure.
		n, _ := c.Read(make([]byte, 1))
		return c, n == 1
	}
	one, first := request(socket)
	_, second := request(socket)
	if _, third := request(socket); !first || !second || third {
		t.Errorf("served: %v, %v, %v; want two", first, second, third)
	}
	if _, ok := request(tcp); !ok {
		t.Error("a TCP client was rejected too")
	}
	_ = one.Close()
	for end := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		if _, ok := request(socket); ok {
			break
		}
		if time.Now().After(end) {
			t.Fatal("still rejected after a connection was closed")
		}
	}
}
