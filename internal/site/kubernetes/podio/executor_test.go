package podio

import (
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/streaming/pkg/httpstream"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestExecNeedsExitStatus(t *testing.T) {
	for _, status := range []string{successStatus, ""} {
		api := kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
			if streams, end := acceptStreams(w, r); streams != nil {
				defer end()
				fmt.Fprint(streams["error"], status)
			}
		})
		err := Signal(t.Context(), api, kubetest.MakePod("p").Pod, "SIGUSR1")
		if status == "" {
			unittest.Contains(t, "error", err, "output may be missing")
		} else {
			kubetest.Must(t, err)
		}
	}
}

func TestExecFallsBackToWebSocket(t *testing.T) {
	upgrades := make(chan string, 2)
	api := kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		upgrades <- r.Header.Get("Upgrade")
		http.Error(w, "unsupported protocol", http.StatusBadRequest)
	})
	unittest.Contains(t, "error", Signal(t.Context(), api, kubetest.MakePod("p").Pod, "SIGUSR1"), "unsupported protocol")
	unittest.Equal(t, "protocols", <-upgrades+" "+<-upgrades, "SPDY/3.1 websocket")
}

// pipeStream reads from a pipe, and counts its writes.
type pipeStream struct {
	httpstream.Stream
	from   io.Reader
	writes atomic.Int32
}

func (s *pipeStream) Read(b []byte) (int, error) { return s.from.Read(b) }

func (s *pipeStream) Write(b []byte) (int, error) {
	s.writes.Add(1)
	return len(b), nil
}

type pipeConnection struct {
	httpstream.Connection
	stream *pipeStream
	closed chan bool
}

func (c pipeConnection) CreateStream(http.Header) (httpstream.Stream, error) { return c.stream, nil }
func (c pipeConnection) CloseChan() <-chan bool                              { return c.closed }

func TestKeepAliveIsSentOnlyWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fromRuntime, container := io.Pipe()
		defer container.Close()
		pipe := pipeConnection{stream: &pipeStream{from: fromRuntime}, closed: make(chan bool)}
		defer close(pipe.closed)
		conn := &spdyConnection{Connection: pipe}
		open := func(streamType string) io.Reader {
			headers := http.Header{}
			headers.Set(corev1.StreamType, streamType)
			stream, err := conn.CreateStream(headers)
			kubetest.Must(t, err)
			return stream
		}
		open(corev1.StreamTypeError)
		stdout := open(corev1.StreamTypeStdout)

		go fmt.Fprint(container, "x")
		_, err := stdout.Read(make([]byte, 1))
		kubetest.Must(t, err)
		time.Sleep(time.Minute + time.Second)
		unittest.Equal(t, "keep-alives while the reader is stalled", pipe.stream.writes.Load(), 0)

		go func() { _, _ = io.Copy(io.Discard, stdout) }()
		for range 60 {
			fmt.Fprint(container, "x")
			time.Sleep(time.Second)
		}
		unittest.Equal(t, "keep-alives while output flows", pipe.stream.writes.Load(), 0)

		time.Sleep(time.Minute)
		unittest.Equal(t, "keep-alives are sent when idle", pipe.stream.writes.Load() > 0, true)
	})
}
