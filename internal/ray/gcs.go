package ray

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// gcs is a client of the head's Global Control Service. It makes only unary gRPC calls without TLS, so each call
// is one HTTP/2 POST.
//
// Messages are encoded by hand. The integer in appendBytes(m, 3, x), appendNumber(m, 2, x) or out.text(2) is a field
// number from Ray's .proto files.
type gcs struct {
	address string // host:port
	token   string // "" = no authentication
	http    *http.Client
}

// callTimeout bounds one call. A slower head counts as unreachable.
const callTimeout = 10 * time.Second

func newGCS(address, token string) *gcs {
	p := new(http.Protocols)
	p.SetUnencryptedHTTP2(true)
	return &gcs{address, token, &http.Client{Transport: &http.Transport{
		Protocols: p, HTTP2: &http.HTTP2Config{SendPingTimeout: callTimeout, PingTimeout: callTimeout}, // Pings detect dead connections.
	}}}
}

const autoscalerService = "autoscaler.AutoscalerStateService/"

func (g *gcs) call(ctx context.Context, method string, in []byte) (message, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	frame := binary.BigEndian.AppendUint32([]byte{0}, uint32(len(in))) // gRPC framing: compression flag, length
	target := "http://" + g.address + "/ray.rpc." + method
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, target, bytes.NewReader(append(frame, in...)))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/grpc")
	req.Header.Set("TE", "trailers")
	if g.token != "" {
		req.Header.Set("Authorization", "Bearer "+g.token)
	}

	resp, err := g.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("cannot reach the Ray head at %s: %w", g.address, err)
	}
	defer resp.Body.Close()
	out, err := io.ReadAll(io.LimitReader(resp.Body, maxReplyBytes))
	if err != nil {
		return nil, fmt.Errorf("lost the connection to the Ray head at %s: %w", g.address, err)
	}
	if err := grpcError(resp, method); err != nil {
		return nil, err
	}
	if len(out) < len(frame) || out[0] != 0 { // The message is missing or unexpectedly compressed.
		return nil, fmt.Errorf("the Ray head at %s sent an unreadable reply to %s", g.address, method)
	}
	return out[len(frame):], nil
}

const (
	maxReplyBytes   = 64 << 20
	unauthenticated = "16" // gRPC status code
)

// grpcError converts a response's gRPC status to an error. The status is in the trailer, or in the header if the
// response has no body.
func grpcError(resp *http.Response, method string) error {
	metadata := resp.Trailer
	if metadata.Get("Grpc-Status") == "" {
		metadata = resp.Header
	}
	detail, err := url.PathUnescape(metadata.Get("Grpc-Message"))
	if err != nil {
		detail = metadata.Get("Grpc-Message")
	}
	switch status := metadata.Get("Grpc-Status"); status {
	case "0":
		return nil
	case unauthenticated:
		return errors.New("the Ray cluster requires authentication: set $RAY_AUTH_TOKEN")
	default:
		return fmt.Errorf("the Ray head rejected %s: gRPC status %q, HTTP %s: %s", method, status, resp.Status, detail)
	}
}

func (g *gcs) state(ctx context.Context) (State, error) {
	out, err := g.call(ctx, autoscalerService+"GetClusterResourceState", nil)
	if err != nil {
		return State{}, err
	}
	return parseState(out), nil
}

// drainReason is Ray's DrainNodeReason.
type drainReason uint64

const (
	drainIdle       drainReason = 1 // Ray rejects the drain if the node has new work.
	drainPreemption drainReason = 2 // Ray must accept, and interrupted tasks do not count as failed.
)

// markPreempted unregisters a node as preempted, so that its interrupted tasks do not count as failed.
func (g *gcs) markPreempted(ctx context.Context, node string) error {
	const diedPreempted = 3
	// The request has the node ID (1) and the cause of death (2), which consists of a reason (1) and a message (2).
	death := appendBytes(appendNumber(nil, 1, diedPreempted), 2, []byte(preemptionMessage))
	_, err := g.call(ctx, "NodeInfoGcsService/UnregisterNode", appendBytes(appendBytes(nil, 1, []byte(node)), 2, death))
	return err
}

// drain requests that Ray move a node's work elsewhere by a deadline; the zero time means no deadline. If Ray
// rejects the request, drain returns its reason.
func (g *gcs) drain(ctx context.Context, node string, r drainReason, detail string, deadline time.Time) (rejection string, err error) {
	m := appendBytes(nil, 1, []byte(node))
	m = appendNumber(m, 2, uint64(r))
	m = appendBytes(m, 3, []byte(detail))
	if !deadline.IsZero() {
		m = appendNumber(m, 4, uint64(deadline.UnixMilli()))
	}
	out, err := g.call(ctx, autoscalerService+"DrainNode", m)
	if err != nil {
		return "", err
	}
	// The reply says whether the drain was accepted (1), and gives the reason for a rejection (2), which is otherwise
	// empty.
	if accepted := out.number(1) == 1; accepted {
		return out.text(2), nil
	}
	return cmp.Or(out.text(2), "no reason given"), nil
}

// pendingWorker describes a queued worker for `ray status`.
type pendingWorker struct{ request, task, reason string }

// report sends the autoscaling state that `ray status` and the dashboard show, in place of Ray's own monitor.
func (g *gcs) report(ctx context.Context, now time.Time, pending []pendingWorker, infeasible [][]byte) error {
	state := appendNumber(nil, 2, uint64(now.UnixNano())) // The state's version must increase.
	for _, request := range infeasible {
		state = appendBytes(state, 4, request)
	}
	for _, w := range pending {
		var m []byte
		// Fields 1 to 5 of a PendingInstance are its instance type, node type, instance ID, IP address and details.
		for i, text := range []string{w.request, w.request, w.task, "", w.reason} {
			m = appendBytes(m, protowire.Number(i+1), []byte(text))
		}
		state = appendBytes(state, 7, m)
	}
	_, err := g.call(ctx, autoscalerService+"ReportAutoscalingState", appendBytes(nil, 1, state))
	return err
}
