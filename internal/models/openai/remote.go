package openai

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/remote"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// This file is forward.go for a remote model. Package remote has its key and its connections.

const (
	codeRemote = "remote_failed"

	hopBytes = 8
	maxHops  = 8
)

// hops returns the remote models that the request has passed, on this server or on others.
func (x *exchange) hops() []string {
	isForeign := func(hop string) bool {
		b, err := hex.DecodeString(hop)
		return err != nil || len(b) != hopBytes
	}
	return slices.DeleteFunc(strings.Fields(x.r.Header.Get(apitype.HeaderVia)), isForeign)
}

// hop identifies one of this server's remote models, and tells nothing about it.
func (g *Gateway) hop(m *resolve.Model) string {
	mac := hmac.New(sha256.New, g.Secret)
	mac.Write([]byte("hop " + m.Name))
	return hex.EncodeToString(mac.Sum(nil)[:hopBytes])
}

// wouldLoop reports whether the request has been sent to a remote model before.
func (x *exchange) wouldLoop(m *resolve.Model) bool {
	hops := x.hops()
	return len(hops) >= maxHops || len(hops) > 0 && slices.Contains(hops, x.gateway.hop(m))
}

// mayLeave implements endpoint.Selection.MayLeave. An operator who names a selector has not chosen to send a prompt out.
func (x *exchange) mayLeave(m *resolve.Model) bool {
	return m.IsFor(x.caller.Tenant) && !x.wouldLoop(m)
}

// checkForRemote refuses a request that must not go out.
func (x *exchange) checkForRemote(parseErr error) error {
	m, q := x.model, &x.req
	switch {
	case !remote.Relays(x.path) || x.r.Method != http.MethodPost && responseID(x.path) == "":
		return notForRemotes(m)
	case x.wouldLoop(m):
		text := "model " + m.Name + " is remote, and leads back to this server: give one of the servers a model of its own"
		return &Error{Status: http.StatusLoopDetected, Code: "loop_detected", Message: text, cause: text}
	case parseErr != nil:
		return parseErr
	case q.json.fields != nil:
		return x.checkReferences()
	case q.upload != nil || responseID(x.path) == "":
		return invalid("expected a JSON object in UTF-8 as the body of %s", truncate(x.path))
	}
	return nil
}

func notForRemotes(m *resolve.Model) *Error {
	text := "model " + m.Name + " is remote, and serves only the routes that generate text, embed, rerank or count tokens"
	return &Error{Status: http.StatusBadRequest, Code: "wrong_model_kind", Param: "model", Message: text, cause: text}
}

// forwardRemote sends the request once, and relays the response. It never returns errEngineLost, which would repeat it.
func (x *exchange) forwardRemote(ctx context.Context, e endpoint.Engine) error {
	x.worker, x.replica, x.slot, x.claim, x.usage.Worker, x.usage.Engine = 0, "", nil, nil, 0, ""
	facts, err := e.Remote.Facts(ctx)
	if err == nil {
		err = x.checkSalted(e.Remote, facts)
	}
	if err != nil {
		return x.remoteError(err)
	}
	x.engineDialect = engine.DialectOf("", facts.Listed.OwnedBy)
	e.Kind, e.UpstreamName = "command", facts.Name
	body, err := x.rewrite(e, &listing{dialect: x.engineDialect, remote: &facts})
	if err != nil {
		return err
	}
	timeouts, _ := x.model.Timeouts() // The server has checked them.
	q := remote.Request{
		Method: x.r.Method, Path: x.enginePath(), Header: x.r.Header, Via: strings.Join(append(x.hops(), x.gateway.hop(x.model)), " "),
		Size: body.size, Open: body.open, Streams: x.req.stream, StallTimeout: timeouts.Stall,
	}
	if responseID(x.path) != "" { // It selects a page, or what to include.
		query := x.r.URL.Query()
		query.Del("model")
		q.Query = query.Encode()
	}
	x.usage.Sent, x.usage.WentOut = time.Now(), e.WhyRemote
	resp, gatherer, err := e.Remote.Send(ctx, q)
	if err != nil {
		return x.remoteError(err)
	}
	defer func() { _ = resp.Body.Close() }() // readAhead may have replaced it.
	x.engineConn = gatherer
	deliveries := x.deliveries
	err = x.handleResponse(ctx, e, resp)
	x.deliveries = deliveries
	if u := &x.usage; responseID(x.path) != "" { // A stored response repeats the usage of the request that made it.
		u.PromptTokens, u.CachedTokens, u.OutputTokens = 0, 0, 0
	}
	if errors.Is(err, errEngineLost) {
		return x.remoteError(&remote.Error{Summary: "the remote's answer broke off", MayBeBilled: true})
	}
	if failure, ok := errors.AsType[*Error](err); ok { // After a success or a gateway's timeout, the model may have run.
		failure.mayBeBilled = slices.Contains([]int{http.StatusOK, http.StatusGatewayTimeout, statusCloudflareTimeout}, resp.StatusCode)
	}
	return err
}

const statusCloudflareTimeout = 524

// checkSalted refuses to let several tenants share the remote's prefix cache, unless the model says that they do. The server has
// checked that when the model was added, but the remote may have changed since.
func (x *exchange) checkSalted(r *remote.Remote, facts remote.Facts) error {
	m := x.model
	if !readsPrompt(x.path) || x.takesSalt(facts.Isolation) || !m.NeedsSalt() {
		return nil
	}
	r.Refresh() // It may have been put right.
	return &remote.Error{Summary: "the remote does not keep its callers' prompts apart", Detail: m.UnsaltedAdvice()}
}

// addressRemote completes a body for a remote. Providers reject fields that they do not know.
func (x *exchange) addressRemote(body object, facts *remote.Facts) {
	if responseID(x.path) == "" {
		body.fields["model"] = jsonString(facts.Name)
	}
	if x.isolate(body, facts.Isolation); !x.takesSalt(facts.Isolation) {
		delete(body.fields, cachescope.SaltField)
	}
	delete(body.fields, "request_id") // Behind another proxy, a vLLM would make it the ID of a stored response.
}

// remoteError returns the error of package remote as the caller may see it.
func (x *exchange) remoteError(err error) error {
	failure, ok := errors.AsType[*remote.Error](err)
	if !ok {
		return err
	}
	e := &Error{Status: http.StatusBadGateway, Code: codeRemote, cause: failure.Summary, mayBeBilled: failure.MayBeBilled}
	e.Message = fmt.Sprintf("model %s: %s; an operator sees why with gpupool models show %[1]s", x.model.Name, failure.Summary)
	if x.caller.AllModels {
		e.Message = fmt.Sprintf("model %s: %s", x.model.Name, failure)
	}
	return e
}
