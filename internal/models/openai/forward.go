package openai

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// This file makes one attempt on one engine. exchange.go waits for that engine, and decides whether to try another.

// send is one attempt on an engine.
func (x *exchange) send(ctx context.Context, e endpoint.Engine) error {
	if e.Remote != nil {
		return x.forwardRemote(ctx, e)
	}
	if err := x.checkEngine(ctx, e); err != nil {
		return err
	}
	x.usage.Worker, x.usage.Engine = e.Worker, e.Name
	err := x.forwardSharing(ctx, e)
	if errors.Is(err, errEngineLost) && ctx.Err() == nil {
		x.gateway.Log.Warn("an engine was lost before it responded", "model", x.model.Name, "at", e.URL, "err", err)
	}
	return err
}

// forward sends the request to an engine, and relays its response.
func (x *exchange) forward(ctx context.Context, e endpoint.Engine) (err error) {
	// The engine's /v1/models listing gives its own name for the model, and identifies its dialect of the API.
	list := x.gateway.listings.get(ctx, e, x.base())
	x.worker, x.replica = e.Worker, e.Name
	x.engineDialect = list.dialect
	ctx, endTurn, err := x.awaitTurn(ctx, e, list)
	if err != nil {
		return err
	}
	defer endTurn()
	x.usage.Sent = time.Now()
	defer func() {
		if err != nil && errors.Is(context.Cause(ctx), errCollided) {
			err = x.explainCollision(err)
		}
	}()
	body, err := x.rewrite(e, list)
	if err != nil {
		return err
	}
	target := x.enginePath()
	if x.r.URL.RawQuery != "" {
		target += "?" + x.r.URL.RawQuery
	}
	// net/http may try several connections, which count as one delivery.
	delivery := x.deliveries + 1
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) {
		x.deliveries = delivery
		x.engineConn, _ = got.Conn.(engineConn)
	}})
	resp, err := roundTrip(ctx, e, x.r.Method, target, forwardedHeader(x.r.Header), body)
	if err != nil {
		x.reportFailure(ctx, e, err.Error())
		return errors.Join(errEngineLost, err)
	}
	defer func() { _ = resp.Body.Close() }() // readAhead may have replaced it.
	return x.handleResponse(ctx, e, resp)
}

// enginePath is the request's path in the dialect of its engine.
func (x *exchange) enginePath() string {
	if x.path == "/v2/rerank" && x.engineDialect.RerankV1Only {
		return "/v1/rerank"
	}
	return x.path
}

// awaitTurn waits until a llama.cpp has a slot and room for the request. A selector may move the request meanwhile. The
// returned context ends if the request must make way.
func (x *exchange) awaitTurn(ctx context.Context, e endpoint.Engine, list *listing) (_ context.Context, endTurn func(), err error) {
	if !e.SeparatesSlots && !x.sharesContext(e) {
		x.slot, x.claim = nil, nil
		return ctx, func() {}, nil
	}
	held, cancel := context.WithCancelCause(ctx)
	x.ticket.Hold(e, cancel)
	defer x.checkWhileHeld(held, e, list)()
	claimed, releaseContext := held, func() {}
	if err = x.takeSlot(held, e); err == nil { // Whoever has a claim must have a slot, or both could wait for ever.
		claimed, releaseContext, err = x.claimContext(held, e, list)
	}
	endTurn = func() { releaseContext(); x.releaseSlot(); cancel(nil) }
	switch isStillHeld := x.ticket.EndHold(nil); {
	case !isStillHeld:
		err = context.Cause(held)
	case err == nil:
		return claimed, endTurn, nil
	case errors.Is(err, errEngineLost):
		x.deliveries++
		x.reportFailure(ctx, e, err.Error())
	case isFullContext(err.Error()): // The wipe of its slot has collided.
		err = errCollided
	}
	endTurn()
	return ctx, nil, err
}

// handleResponse relays an engine's response unless the request should be tried again, and reports on the engine's health.
func (x *exchange) handleResponse(ctx context.Context, e endpoint.Engine, resp *http.Response) error {
	if x.collided(resp) {
		return errCollided
	}
	if mistake := x.mistakeIn(resp); mistake != nil {
		return mistake
	}
	isLoading := resp.StatusCode == http.StatusServiceUnavailable && x.model.Health == "none" // Nothing has said that it is ready.
	hasPeer := engine.IsFault(resp.StatusCode) && !isLoading && x.reportFailure(ctx, e, "status "+strconv.Itoa(resp.StatusCode))
	if failure := x.holdBack(ctx, e, resp); failure != nil {
		return failure
	}
	if hasPeer && x.deliveries == 1 && x.mayReplay() {
		return fmt.Errorf("%w: it returned status %d", errEngineLost, resp.StatusCode)
	}
	if x.selection != nil {
		resp.Header.Set(apitype.HeaderModel, x.selection.target.Name)
	}
	err := x.relay(resp)
	switch {
	case resp.StatusCode >= http.StatusMultipleChoices || !x.isInference():
	case err == nil && x.usage.Error == "":
		x.ticket.Answered(e, x.path)
	case errors.Is(err, errEngineLost) || x.usage.Unserved():
		x.reportFailure(ctx, e, "its response ended in an error")
	}
	return err
}

// isInference reports whether the request runs the model. A broken engine still counts tokens and lists its settings.
func (x *exchange) isInference() bool {
	return x.r.Method == http.MethodPost && !strings.Contains(x.path, "token") && !strings.HasSuffix(x.path, "template")
}

// reportFailure counts a failure against an engine, and returns whether another replica could take the request.
func (x *exchange) reportFailure(ctx context.Context, e endpoint.Engine, cause string) bool {
	return x.isInference() && ctx.Err() == nil && x.ticket.Failed(e, "the engine failed its requests to "+truncate(x.path)+": "+cause)
}

func roundTrip(ctx context.Context, e endpoint.Engine, method, target string, header http.Header, body payload) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, e.URL+target, nil)
	if err != nil {
		return nil, err
	}
	req.Header = header
	if body.size > 0 {
		req.ContentLength, req.Body = body.size, io.NopCloser(body.open())
		req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(body.open()), nil }
	}
	// An engine that wakes closes the connections from before its sleep. net/http retries a POST on a new connection
	// only if the header map has this key. Assigning nil adds the key, but sends no header.
	if header["Idempotency-Key"] == nil {
		header["Idempotency-Key"] = nil
	}
	if e.Key != "" {
		header.Set("Authorization", "Bearer "+e.Key)
	}
	resp, err := e.Client.RoundTrip(req)
	if err == nil {
		delete(resp.Header, apitype.HeaderModel) // Only the gateway says which model has answered.
	}
	return resp, err
}

// endToEnd reports whether a header field is meant for the other side of a proxy (RFC 9110, section 7.6.1).
func endToEnd(h http.Header, name string) bool {
	switch name {
	case "Connection", "Keep-Alive", "Proxy-Connection", "Proxy-Authenticate", "Proxy-Authorization", "Te", "Trailer", "Transfer-Encoding", "Upgrade":
		return false
	}
	for listed := range strings.SplitSeq(h.Get("Connection"), ",") {
		if strings.EqualFold(strings.TrimSpace(listed), name) {
			return false
		}
	}
	return true
}

// forwardedHeader is a request's header without the client's credentials and what only concerns this hop.
// X-Override-Rid is another way to set SGLang's rid; see engine.Isolation.
// Responses are requested uncompressed, because their tokens are counted.
func forwardedHeader(h http.Header) http.Header {
	withheld := []string{"Authorization", "X-Api-Key", "Cookie", "Origin", "Accept-Encoding", "Content-Length", "Expect", "X-Override-Rid"}
	out := make(http.Header, len(h)+2)
	for name, values := range h { // map order is irrelevant: a copy
		if endToEnd(h, name) && !slices.Contains(withheld, name) && !strings.HasPrefix(name, "Gpupool-") {
			out[name] = values
		}
	}
	return out
}
