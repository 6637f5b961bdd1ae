package ray

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// gcs is the head of a Ray cluster (its "global control service"), of which only the service for
// autoscalers is used: plain gRPC without TLS, so one POST a call.
type gcs struct {
	address string // host:port
	token   string // "" = the cluster wants none
	http    *http.Client
}

// callTimeout bounds one call: a head that takes longer is as good as away.
const callTimeout = 10 * time.Second

func newGCS(address, token string) *gcs {
	p := new(http.Protocols)
	p.SetUnencryptedHTTP2(true)
	return &gcs{address, token, &http.Client{Transport: &http.Transport{
		Protocols: p, HTTP2: &http.HTTP2Config{SendPingTimeout: callTimeout, PingTimeout: callTimeout}, // else a broken connection is used for ever
	}}}
}

const autoscaler = "autoscaler.AutoscalerStateService/"

func (g *gcs) call(ctx context.Context, method string, in []byte) (message, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	frame := binary.BigEndian.AppendUint32([]byte{0}, uint32(len(in))) // requests are small
	to := "http://" + g.address + "/ray.rpc." + method
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, to, bytes.NewReader(append(frame, in...)))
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
	out, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err != nil {
		return nil, fmt.Errorf("lost the connection to the Ray head at %s: %w", g.address, err)
	}
	if err := refusal(resp, method); err != nil {
		return nil, err
	}
	if len(out) < len(frame) || out[0] != 0 { // no message, or a compressed one, which was not asked for
		return nil, fmt.Errorf("the Ray head at %s sent an unreadable reply to %s", g.address, method)
	}
	return out[len(frame):], nil
}

const (
	maxAnswer       = 64 << 20 // bytes
	unauthenticated = "16"     // a status of gRPC
)

// refusal is what gRPC says at the end of an answer, or at its beginning when that is all.
func refusal(resp *http.Response, method string) error {
	said := resp.Trailer
	if said.Get("Grpc-Status") == "" {
		said = resp.Header
	}
	why, err := url.PathUnescape(said.Get("Grpc-Message"))
	if err != nil {
		why = said.Get("Grpc-Message")
	}
	switch status := said.Get("Grpc-Status"); status {
	case "0":
		return nil
	case unauthenticated:
		return errors.New("the Ray cluster requires authentication: set $RAY_AUTH_TOKEN")
	default:
		return fmt.Errorf("the Ray head rejected %s: gRPC status %q, HTTP %s: %s", method, status, resp.Status, why)
	}
}

func (g *gcs) state(ctx context.Context) (State, error) {
	out, err := g.call(ctx, autoscaler+"GetClusterResourceState", nil)
	if err != nil {
		return State{}, err
	}
	return parseState(out), nil
}

// reason is why a node is drained.
type reason uint64

const (
	idle       reason = 1 // Ray may refuse, as when work came meanwhile
	preemption reason = 2 // Ray may not; what the node ran is not counted as failed
)

// preempted tells Ray that a node was taken away. What it ran is not counted as failed.
func (g *gcs) preempted(ctx context.Context, node string) error {
	id, err := hex.DecodeString(node)
	if err != nil {
		return err
	}
	const diedPreempted = 3
	death := appendBytes(appendNumber(nil, 1, diedPreempted), 2, []byte(forOthers))
	_, err = g.call(ctx, "NodeInfoGcsService/UnregisterNode", appendBytes(appendBytes(nil, 1, id), 2, death))
	return err
}

// drain asks Ray to move what a node has elsewhere, by a time; the zero time is none. It says why
// Ray refused.
func (g *gcs) drain(ctx context.Context, node string, r reason, why string, by time.Time) (refused string, err error) {
	id, err := hex.DecodeString(node)
	if err != nil {
		return "", err
	}
	m := appendBytes(nil, 1, id)
	m = appendNumber(m, 2, uint64(r))
	m = appendBytes(m, 3, []byte(why))
	if !by.IsZero() {
		m = appendNumber(m, 4, uint64(by.UnixMilli())) // after 1970
	}
	out, err := g.call(ctx, autoscaler+"DrainNode", m)
	if err != nil {
		return "", err
	}
	if accepted := out.number(1) == 1; accepted {
		return out.text(2), nil
	}
	return cmp.Or(out.text(2), "no reason given"), nil
}

// waiting is a worker that the cluster does not have yet, in the pool's words.
type waiting struct{ request, task, why string }

// report lets `ray status` and the dashboard say what the pool says. It takes the place of Ray's own
// monitor.
func (g *gcs) report(ctx context.Context, now time.Time, ws []waiting, never [][]byte) error {
	state := appendNumber(nil, 2, uint64(now.UnixNano())) // a version: each must be higher than the last
	for _, request := range never {
		state = appendBytes(state, 4, request)
	}
	for _, w := range ws {
		var m []byte
		for i, text := range []string{w.request, w.request, w.task, "", w.why} {
			m = appendBytes(m, protowire.Number(i+1), []byte(text))
		}
		state = appendBytes(state, 7, m)
	}
	_, err := g.call(ctx, autoscaler+"ReportAutoscalingState", appendBytes(nil, 1, state))
	return err
}
