package relay

import (
	"io"
	"net"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner"
)

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func TestRelay(t *testing.T) {
	relay, engine := listen(t), listen(t)
	stdin, input := io.Pipe()
	var output runner.Channel
	go Serve(relay, Hash("secret"), input, &output)
	go func() {
		if conn, err := engine.Accept(); err == nil {
			_, _ = io.WriteString(conn, "tokens")
			_ = conn.Close()
		}
	}()
	address, port := relay.Addr().String(), engine.Addr().(*net.TCPAddr).Port
	for _, token := range []string{"", Hash("secret"), strings.Repeat("x", maxLine)} {
		if _, err := Dial(t.Context(), address, token, StdinPort); err == nil {
			t.Errorf("the token %q is admitted", token)
		}
	}
	conn, err := Dial(t.Context(), address, "secret", port)
	if err != nil {
		t.Fatal(err)
	}
	if said, err := io.ReadAll(conn); string(said) != "tokens" {
		t.Errorf("the engine said %q: %v", said, err)
	}
	// The first server exits, the second hangs with its connection open, and the third takes over.
	for _, server := range []string{"first", "second", "third"} {
		conn, err := Dial(t.Context(), address, "secret", map[bool]int{false: StdinPort, true: runner.ChannelPort}[server == "third"])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		_, _ = io.WriteString(conn, server)
		said := make([]byte, len(server))
		if _, err := io.ReadFull(stdin, said); string(said) != server {
			t.Errorf("from the %s server the worker read %q: %v", server, said, err)
		}
		_, _ = output.Write(said)
		if server == "third" {
			if _, err := io.ReadFull(conn, said); err != nil || string(said) != server {
				t.Errorf("the channel brought %q: %v", said, err)
			}
		}
		if server == "first" {
			_ = conn.Close()
		}
	}
}

func TestPingNeedsTheRelayItself(t *testing.T) {
	relay, meshProxy := listen(t), listen(t)
	go Serve(relay, Hash("secret"), io.Discard, new(runner.Channel))
	go func() {
		if conn, err := meshProxy.Accept(); err == nil {
			_ = conn.Close()
		}
	}()
	if err := Ping(t.Context(), relay.Addr().String()); err != nil {
		t.Errorf("a running relay: %v", err)
	}
	if Ping(t.Context(), meshProxy.Addr().String()) == nil {
		t.Error("a proxy that accepts for a pod that is gone counts as an answer")
	}
}
