package openai

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// Tokens are written directly only while that cannot block: the engine never waits for a client that has stopped reading.
func TestStalledClientBlocksNoSend(t *testing.T) {
	for _, kind := range []string{"tcp", "unix", "tls", "h2"} {
		t.Run(kind, func(t *testing.T) {
			const tokens = 40_000 // 10 MB, which is more than the kernel and HTTP/2 buffer
			token, sent := bytes.Repeat([]byte("x"), 250), make(chan struct{})
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				c := newClient(w, r, new(atomic.Int64))
				defer c.close()
				for range tokens {
					_ = c.send(&http.Response{StatusCode: http.StatusOK}, token, betweenEvents) // The client counts the bytes.
				}
				close(sent)
			}))
			server.Config.ConnContext, server.EnableHTTP2 = ConnContext, kind == "h2"
			if kind == "unix" {
				_ = server.Listener.Close()
				var err error
				if server.Listener, err = net.Listen("unix", filepath.Join(t.TempDir(), "s")); err != nil {
					t.Fatal(err)
				}
			}
			if kind == "tls" || kind == "h2" {
				server.StartTLS()
			} else {
				server.Start()
			}
			defer server.Close()
			address := server.Listener.Addr()
			server.Client().Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) {
				return net.Dial(address.Network(), address.String())
			}
			url := server.URL
			if kind == "unix" {
				url = "http://localhost"
			}
			resp, err := server.Client().Get(url)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			select {
			case <-sent:
			case <-time.After(writeTimeout - 5*time.Second):
				t.Fatal("a send waits for the client")
			}
			n, err := io.Copy(io.Discard, resp.Body)
			unittest.Contains(t, "read", err, "")
			unittest.Equal(t, "bytes", int(n), tokens*len(token))
		})
	}
}
