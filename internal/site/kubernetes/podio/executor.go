package podio

import (
	"errors"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/remotecommand"
	clientspdy "k8s.io/client-go/transport/spdy"
	"k8s.io/streaming/pkg/httpstream"
	"k8s.io/streaming/pkg/httpstream/spdy"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
)

// client-go's executors can lose the end of a container's output and still report success
// (kubernetes/kubernetes#124571). The runtime closes its socket when the process exits. If a periodic ping arrives
// before a slow client has read the rest, the kernel resets the connection and discards that output. client-go then
// takes the missing exit status for success.
//
// The executor in this file sends keep-alives only on an idle connection, and requires the exit status. It prefers
// SPDY, because the API server relays a WebSocket through client-go's executor, with the same faults.

// keepAliveInterval keeps proxies and the runtime from closing an idle connection.
const keepAliveInterval = 10 * time.Second

var errNoExitStatus = errors.New("the connection closed before the command ended, so output may be missing")

// newExecutor connects to a container by SPDY, or by WebSocket if a proxy in front of the API server rejects SPDY.
func newExecutor(api *kubeapi.Client, pod *corev1.Pod, subresource string, options runtime.Object) (remotecommand.Executor, error) {
	url := api.PodRequest(http.MethodPost, pod, subresource).
		VersionedParams(options, api.Parameters).URL()
	tlsConfig, err := rest.TLSConfigFor(api.Config)
	if err != nil {
		return nil, err
	}
	withoutPings, err := spdy.NewRoundTripperWithProxy(tlsConfig, api.Config.Proxy)
	if err != nil {
		return nil, err
	}
	transport, err := rest.HTTPWrappersForConfig(api.Config, withoutPings)
	if err != nil {
		return nil, err
	}
	upgrader := clientspdy.NewUpgraderForStreaming(spdyUpgrader{withoutPings})
	overSPDY, err := remotecommand.NewSPDYExecutorForTransports(transport, upgrader, http.MethodPost, url)
	if err != nil {
		return nil, err
	}
	overWebSocket, err := remotecommand.NewWebSocketExecutor(api.Config, http.MethodGet, url.String())
	if err != nil {
		return nil, err
	}
	return remotecommand.NewFallbackExecutor(overSPDY, overWebSocket, func(err error) bool {
		return httpstream.IsUpgradeFailure(err) && !forbidden(err)
	})
}

type spdyUpgrader struct{ httpstream.UpgradeRoundTripper }

// NewConnection implements httpstream.UpgradeRoundTripper.
func (u spdyUpgrader) NewConnection(response *http.Response) (httpstream.Connection, error) {
	conn, err := u.UpgradeRoundTripper.NewConnection(response)
	if err != nil {
		return nil, &httpstream.UpgradeFailureError{Cause: err}
	}
	return &spdyConnection{Connection: conn}, nil
}

// spdyConnection tracks whether output may be in transit.
type spdyConnection struct {
	httpstream.Connection
	busyReaders atomic.Int32 // output streams whose reader is not waiting for data
	sawOutput   atomic.Bool  // since the last keep-alive check
}

// CreateStream implements httpstream.Connection.
func (c *spdyConnection) CreateStream(headers http.Header) (httpstream.Stream, error) {
	stream, err := c.Connection.CreateStream(headers)
	if err != nil {
		return nil, err
	}
	switch headers.Get(corev1.StreamType) {
	case corev1.StreamTypeError:
		go c.keepAlive(stream)
		return &statusStream{Stream: stream}, nil
	case corev1.StreamTypeStdout, corev1.StreamTypeStderr:
		c.busyReaders.Add(1)
		return outputStream{stream, c}, nil
	}
	return stream, nil
}

// keepAlive sends empty data frames, which the runtime ignores, while no output is in transit.
func (c *spdyConnection) keepAlive(stream io.Writer) {
	for {
		select {
		case <-c.CloseChan():
			return
		case <-time.After(keepAliveInterval):
		}
		if !c.sawOutput.Swap(false) && c.busyReaders.Load() == 0 {
			_, _ = stream.Write(nil) // The readers report a broken connection.
		}
	}
}

// outputStream is stdout or stderr.
type outputStream struct {
	httpstream.Stream
	conn *spdyConnection
}

// Read implements io.Reader. The reader counts as busy between calls, when unread output may be piling up. It does not
// while it waits in Read, or after the stream has ended.
func (s outputStream) Read(b []byte) (int, error) {
	s.conn.busyReaders.Add(-1)
	n, err := s.Stream.Read(b)
	s.conn.sawOutput.Store(true)
	if err == nil {
		s.conn.busyReaders.Add(1)
	}
	return n, err
}

// statusStream carries the exit status, which the runtime sends after all output, even on success.
type statusStream struct {
	httpstream.Stream
	received bool
}

// Read implements io.Reader.
func (s *statusStream) Read(b []byte) (int, error) {
	n, err := s.Stream.Read(b)
	s.received = s.received || n > 0
	if errors.Is(err, io.EOF) && !s.received {
		return 0, errNoExitStatus
	}
	return n, err
}
