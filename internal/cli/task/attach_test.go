package task

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// A local URL in a task's output is forwarded once, even if it is split across two writes.
func TestAutoForward(t *testing.T) {
	port := strconv.Itoa(hosttest.FreePort(t))
	ctx, end := context.WithCancel(t.Context())
	defer end()
	var out, output bytes.Buffer
	x := &autoForwarder{notices: &output, ctx: ctx, id: 7, to: &out, seen: map[string]bool{}}
	text := fmt.Sprintf("see http://example.org:%s\nor http://localhost:%s/lab?token=1\nand http://localhost:%s/tree\n", port, port, port)
	for _, part := range []string{text[:45], text[45:]} {
		if _, err := io.WriteString(x, part); err != nil {
			t.Fatal(err)
		}
	}
	if out.String() != text || strings.Count(output.String(), "forwarding http://localhost") != 1 {
		t.Errorf("stdout = %q, stderr = %q", out.String(), output.String())
	}
	if _, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:"+port); err == nil {
		t.Error("the forwarded port has no listener")
	}
}

// A port is not forwarded if the task may need that same port on this machine.
func TestHasOwnPorts(t *testing.T) {
	for _, x := range []struct {
		server, image, network string
		want                   bool
	}{{"http://127.0.0.1:8470", "", "", false}, {"unix:/run/x.sock", "", "", false}, {"http://127.0.0.1:8470", "python", "", true},
		{"http://127.0.0.1:8470", "python", "host", false}, {"https://gpus.example.org", "", "", true}} {
		api, err := client.New(x.server, "t")
		if err != nil {
			t.Fatal(err)
		}
		if got := needsPortForwarding(api, apitype.TaskSpec{Image: x.image, Network: x.network}); got != x.want {
			t.Errorf("%+v: got %t", x, got)
		}
	}
}

// Ctrl-p is forwarded at once, and only a Ctrl-q after it detaches.
func TestDetachKeys(t *testing.T) {
	gone := false
	k := &detachReader{from: strings.NewReader("a\x10b\x11c\x10\x11d"), detach: func() { gone = true }}
	got, err := io.ReadAll(k)
	if err != nil || string(got) != "a\x10b\x11c\x10" || !gone {
		t.Errorf("got %q, %v, detached %t", got, err, gone)
	}
}
