package remote

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// defaultStallTimeout is the timeout of OpenAI's and Anthropic's SDKs. A model that reasons may be silent for minutes.
const defaultStallTimeout = 10 * time.Minute

// Request is what goes out.
type Request struct {
	Method, Path, Query string      // the path is the gateway's; see Relays
	Header              http.Header // the caller's, of which only those in outgoing are sent
	Via                 string      // see apitype.HeaderVia
	Size                int64
	Open                func() io.Reader

	Streams      bool
	StallTimeout time.Duration // as in apitype.ModelTimeouts
}

var (
	outgoing = []string{"Accept", "Anthropic-Version", "Anthropic-Beta", "Openai-Beta"}
	// The others may name the account, or its limits.
	incoming = []string{"Content-Type", "Content-Length", "Content-Encoding", "Cache-Control", "Retry-After", "Retry-After-Ms", "X-Should-Retry"}
)

// Gatherer lets a stream's tokens gather; see gather.Conn.
type Gatherer interface{ Gather(time.Duration) }

// sleeper is the Gatherer of HTTP/2, whose connection has a reader of its own. With TLS and HTTP/1 there is none, because a read
// returns one record however many have arrived.
type sleeper struct{}

// Gather implements Gatherer.
func (sleeper) Gather(d time.Duration) { time.Sleep(d) }

var errStalled = errors.New("it was silent for the model's stall timeout")

// Send sends a request once. It returns an *Error in place of a response that is no business of the caller's, and the context's
// error if that has ended. The Gatherer may be nil.
func (r *Remote) Send(ctx context.Context, q Request) (*http.Response, Gatherer, error) {
	a := r.begin(ctx, q)
	resp, err := a.roundTrip(q)
	if err != nil {
		a.fail(err)
		_ = a.Close() // It has no body yet.
		return nil, nil, cmp.Or(ctx.Err(), err)
	}
	a.body, resp.Body = resp.Body, a
	if resp.ProtoMajor == 2 {
		a.gatherer = sleeper{}
	}
	header := make(http.Header, len(incoming))
	for _, name := range incoming {
		if values := resp.Header[name]; values != nil {
			header[name] = values
		}
	}
	resp.Header = header
	return resp, a.gatherer, nil
}

// attempt follows one request, and is the body of its response.
type attempt struct {
	remote       *Remote
	caller       context.Context
	ctx          context.Context // also ends with a stall
	cancel       context.CancelCauseFunc
	stall        *time.Timer
	stallTimeout time.Duration
	began        time.Time
	streams      bool
	awaitsByte   bool // health has yet to hear how it began

	body     io.ReadCloser
	gatherer Gatherer
}

func (r *Remote) begin(ctx context.Context, q Request) *attempt {
	a := &attempt{remote: r, caller: ctx, began: time.Now(), streams: q.Streams, awaitsByte: true}
	a.ctx, a.cancel = context.WithCancelCause(ctx)
	if a.stallTimeout = cmp.Or(q.StallTimeout, defaultStallTimeout); a.stallTimeout < 0 {
		a.stallTimeout = 1<<63 - 1
	}
	a.stall = time.AfterFunc(a.stallTimeout, func() { a.cancel(errStalled) })
	r.health.sent(a.began, a.streams)
	return a
}

func (a *attempt) roundTrip(q Request) (*http.Response, error) {
	r := a.remote
	key, err := r.readKey()
	if err != nil {
		return nil, err
	}
	var wasSent atomic.Bool
	ctx := httptrace.WithClientTrace(a.ctx, &httptrace.ClientTrace{
		GotConn:      func(got httptrace.GotConnInfo) { a.gatherer, _ = got.Conn.(Gatherer) },
		WroteHeaders: func() { wasSent.Store(true) },
	})
	path, isAtRoot, _ := route(q.Path)
	req, err := r.newRequest(ctx, q.Method, path, isAtRoot, key)
	if err != nil {
		return nil, err
	}
	req.URL.RawQuery = q.Query
	for _, name := range outgoing {
		if values := q.Header[name]; values != nil {
			req.Header[name] = values
		}
	}
	req.Header.Set(apitype.HeaderVia, q.Via)
	if q.Size > 0 { // net/http repeats a POST only if none of it was written, or if HTTP/2 says that it was not processed.
		req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(q.Open()), nil }
		req.ContentLength, req.Body = q.Size, io.NopCloser(q.Open())
	}
	resp, err := r.transport.RoundTrip(req)
	if err != nil {
		return nil, r.unreachable(cmp.Or(context.Cause(a.ctx), err), wasSent.Load())
	}
	resp.Body = mask(resp.Body, key, resp.StatusCode >= http.StatusMultipleChoices)
	if err := a.judge(resp); err != nil {
		_ = resp.Body.Close() // Its error has been read.
		return nil, err
	}
	return resp, nil
}

// judge returns an error for a response that only an operator can act on. It counts any other failure against the remote.
func (a *attempt) judge(resp *http.Response) error {
	status, r := resp.StatusCode, a.remote
	switch {
	case status < http.StatusMultipleChoices:
		return nil
	case status == http.StatusTooManyRequests, engine.IsFault(status) && status != http.StatusLoopDetected:
		seconds, _ := strconv.ParseFloat(resp.Header.Get("Retry-After"), 64) // A date counts as none.
		r.health.failed(time.Now(), fmt.Sprintf("the remote returned status %d", status), time.Duration(min(seconds, 3600)*float64(time.Second)))
	case status == http.StatusNotFound:
		said, _ := io.ReadAll(io.LimitReader(resp.Body, maxSaid)) // A part will do.
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.MultiReader(bytes.NewReader(said), resp.Body), resp.Body}
		if f := r.facts.Load(); f != nil && bytes.Contains(said, []byte("model")) && bytes.Contains(said, []byte(f.Name)) {
			return &Error{Summary: "the remote no longer has this model", Detail: quote(resp, said)}
		}
	case refusal(status) != "":
		said, _ := io.ReadAll(io.LimitReader(resp.Body, maxSaid)) // As above.
		return &Error{Summary: refusal(status), Detail: quote(resp, said)}
	}
	a.giveUp() // An error says nothing of the wait for an answer.
	return nil
}

// refusal explains a status that is about this server and not about its caller, or returns "". Passed on, a 401 would tell a
// client that its own key is wrong.
func refusal(status int) string {
	switch {
	case status < http.StatusBadRequest:
		return "the remote redirects, which is never followed"
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		return keyRefused
	case status == http.StatusPaymentRequired:
		return "the remote asks for payment"
	case status == http.StatusProxyAuthRequired:
		return "the proxy refuses this server"
	case status == http.StatusGone:
		return "the remote has ended the request"
	}
	return ""
}

const maxSaid = 4 << 10

// quote returns a response's status with the start of its body, in one line.
func quote(resp *http.Response, body []byte) string {
	said := strings.Join(strings.FieldsFunc(strings.ToValidUTF8(string(body), ""), func(c rune) bool { return c <= ' ' || c == 0x7f }), " ")
	if to, err := resp.Location(); err == nil {
		said = "to " + to.Scheme + "://" + to.Host + to.EscapedPath()
	}
	return strings.TrimSpace(fmt.Sprintf("status %d %.400s", resp.StatusCode, said))
}

// fail counts an error against the remote, unless the caller has left.
func (a *attempt) fail(err error) {
	if a.caller.Err() == nil {
		a.remote.health.failed(time.Now(), err.Error(), 0)
	}
}

func (a *attempt) giveUp() {
	if a.awaitsByte {
		a.awaitsByte = false
		a.remote.health.abandoned(time.Now(), a.began, a.streams)
	}
}

// Read times only the remote, so that a slow client stalls nothing.
func (a *attempt) Read(p []byte) (int, error) {
	a.stall.Reset(a.stallTimeout)
	n, err := a.body.Read(p)
	a.stall.Stop()
	if a.awaitsByte && !isKeepAlive(p[:n]) {
		a.awaitsByte = false
		a.remote.health.answered(time.Now(), a.began, a.streams)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		a.fail(fmt.Errorf("the remote's answer broke off: %w", cmp.Or(context.Cause(a.ctx), err)))
	}
	return n, err
}

// isKeepAlive reports whether a piece has only blank lines and the comments of an event stream, which a remote sends while the
// request waits there.
func isKeepAlive(piece []byte) bool {
	for line := range bytes.Lines(piece) {
		if line = bytes.TrimSpace(line); len(line) > 0 && line[0] != ':' {
			return false
		}
	}
	return true
}

// Close implements io.Closer.
func (a *attempt) Close() (err error) {
	a.stall.Stop()
	a.giveUp()
	if a.body != nil {
		err = a.body.Close()
	}
	a.cancel(nil)
	return err
}
