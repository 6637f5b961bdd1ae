package server

import (
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// If another user has taken the API's port, a server with a public socket starts anyway, and binds the port once
// it is free.
func TestPortTaken(t *testing.T) {
	other, err := net.Listen("tcp", hosttest.FreeAddress(t))
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	c, err := config.Load("../../config.example.yaml")
	if err != nil {
		t.Fatal(err)
	}
	o := Options{Config: c, Log: slog.New(slog.DiscardHandler)}
	o.Config.Server.Data, o.Config.Server.Listen = t.TempDir(), other.Addr().String()
	o.Config.Server.Socket = filepath.Join(o.Config.Server.Data, "s")
	if s, err := Listen(t.Context(), o); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("single-user server: Listen returned %v, %v; want an address-in-use error", s, err)
	}
	o.Config.Server.Socket = filepath.Join(t.TempDir(), "s")
	s, err := Listen(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	srv := newHTTPServer(t.Context(), http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "mine") //nolint:errcheck // The client checks the body.
	}), o.Log)
	defer srv.Close()
	go s.rebindPort(t.Context(), srv, time.Millisecond)
	other.Close() //nolint:errcheck // nothing is in it
	for end := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		if res, err := http.Get("http://" + other.Addr().String()); err == nil {
			said, _ := io.ReadAll(res.Body)
			res.Body.Close()
			if string(said) == "mine" {
				return
			}
		}
		if time.Now().After(end) {
			t.Fatal("the server did not rebind its port")
		}
	}
}
