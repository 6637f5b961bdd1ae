package openai

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net/http"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/selector"
)

// A request to a selector is prepared for its first target, as if it had named that. The endpoint then chooses the
// target. If that is another one, the request is prepared again from the body that the client sent.

// selection is the gateway's part of a request to a selector.
type selection struct {
	endpoint.Selection
	target   endpoint.Target // the one that the request has now
	prepared endpoint.Target // the one that exchange.req was prepared for
	isBound  bool            // to the engine that stores a response, so there is no choice
	original *request        // before any target's parameters; nil until it has been prepared once

	first      endpoint.Target // see endpoint.Choice.IsFirst; zero unless it has failed the request
	firstError error
	lastSkip   *selector.Skip // set once all have failed, and the client gets firstError
}

// chooses reports whether the request may go to another target.
func (x *exchange) chooses() bool { return x.selection != nil && !x.selection.isBound }

// mayReplay reports whether a model's next engine gets the request if one fails it. A selector tries each target once,
// unless it has only one for the request.
func (x *exchange) mayReplay() bool {
	if !x.chooses() {
		return true
	}
	c := x.ticket.Choice()
	return len(c.Others) == 0 && len(c.Skipped) == 0
}

// selectorServes reports whether any of several models can answer on a path. Vectors, scores and token IDs mean something
// only for one model.
func selectorServes(escaped string) bool {
	return generatesText(escaped) || isResponsesPath(escaped) || path.Base(escaped) == "count_tokens"
}

func notForSelectors(m *resolve.Model) *Error {
	text := "model " + m.Name + " is a selector, which serves only JSON requests that generate text or count tokens, " +
		"such as POST /v1/chat/completions: for this route, name one of its targets"
	return &Error{Status: http.StatusBadRequest, Code: "wrong_model_kind", Param: "model", Message: text, cause: text}
}

// routeSelector replaces x.model, which is a selector, by its first target or by the one that stores a response.
func (x *exchange) routeSelector(stored storedResponse) error {
	m, all, tenant := x.model, x.gateway.Endpoint.Catalogue(), x.caller.scope()
	s := &selection{Selection: endpoint.Selection{Selector: m, Tenant: tenant, MayLeave: x.mayLeave}, isBound: stored.ID != ""}
	if !selectorServes(x.path) || x.req.json.fields == nil && responseID(x.path) == "" {
		return notForSelectors(m)
	}
	if s.isBound {
		if s.target = s.storingTarget(all, stored.Model); s.target.Model == nil {
			return responseNotFound(stored.ID, "model "+m.Name)
		}
	} else if s.target = s.FirstTarget(all); s.target.Model == nil {
		return noTarget(m)
	}
	x.selection, x.model, x.req.model = s, s.target.Model, s.target.Name
	return nil
}

// storingTarget returns the target of a selector that has the name in a stored response, or else another name of that model.
func (s *selection) storingTarget(all *endpoint.Catalogue, name string) (found endpoint.Target) {
	owner := s.FindTarget(all, name)
	for _, target := range s.Selector.AllTargets() {
		if owner != nil && s.FindTarget(all, target) == owner && (found.Model == nil || target == name) {
			found = endpoint.Target{Name: target, Model: owner}
		}
	}
	return found
}

func noTarget(m *resolve.Model) *Error {
	return &Error{
		Status: http.StatusNotFound, Param: "model", Code: "model_not_found",
		Message: "selector " + m.Name + " has no target that this request can use: an operator sees why with gpupool models show " + m.Name,
	}
}

// keepOriginal is called before a target's parameters change the request. A body on disk then belongs to the selection.
func (x *exchange) keepOriginal() {
	s, q := x.selection, &x.req
	s.prepared = s.target
	if s.original != nil {
		return
	}
	s.original = &request{spool: q.spool}
	if q.sharesSpool = q.spool != nil; !q.sharesSpool {
		s.original.raw = q.raw
	}
	s.Turn.Selector, s.Turn.Scope, s.Turn.Messages = s.Selector.Name, x.caller.CacheScope(), q.countMessages()
	s.OnlyCounts = !generatesText(x.path)
	// Plain prompts that begin alike are seldom one conversation, and would all fall on one side of a split.
	if s.Turn.Messages == 0 && q.json.text("prompt_cache_key") == "" {
		s.Turn.Key = rand.Uint64()
		return
	}
	s.Turn.Key, s.Turn.Prefixes = q.affinityKey(x.caller.Tenant), q.prefixKeys(x.caller.Tenant)
}

// prefixKeys returns selector.Turn.Prefixes. It leaves out the assistant's messages, which clients shorten as they age.
func (q *request) prefixKeys(tenant string) (keys []uint64) {
	const maxKeys, mediaBytes = 1024, inlinedMediaBytes // Beyond that, a fetched medium differs from request to request.
	h, messages := crc32.NewIEEE(), q.json.fields["messages"]
	_, _ = io.WriteString(h, tenant) // A hash cannot fail.
	h.Write(q.json.fields["prompt_cache_key"])
	if messages == nil {
		messages = q.json.fields["input"]
	}
	if bytes.HasPrefix(messages, []byte(`"`)) {
		h.Write(messages)
		return []uint64{uint64(h.Sum32())}
	}
	for message := range skimElements(messages) {
		role, content := string(skimField(message, `"role"`)), skimField(message, `"content"`)
		if role == `"assistant"` || role == `"tool"` {
			continue
		}
		if bytes.HasPrefix(content, []byte(`"`)) {
			h.Write(content)
		}
		for part := range skimElements(content) {
			for name, value := range members(part) {
				if name == "text" {
					h.Write(value)
				} else if name == "source" || mediaFamily(name) != "" {
					h.Write(value[:min(len(value), mediaBytes)])
				}
			}
		}
		if role == `"user"` && len(keys) < maxKeys {
			keys = append(keys, uint64(h.Sum32()))
		}
	}
	return keys
}

// countMessages returns the length of a conversation, or 0 for a plain prompt.
func (q *request) countMessages() (n int) {
	for _, name := range []string{"messages", "input"} {
		if value := q.json.fields[name]; value != nil {
			for range skimElements(value) {
				n++
			}
			return max(n, 1) // The input may be one string.
		}
	}
	return 0
}

// beginSelection hands the choice to the endpoint.
func (x *exchange) beginSelection() {
	s := x.selection
	if readsPrompt(x.path) {
		x.ticket.Scope, s.StoresScopes = s.Turn.Scope, x.gateway.AddScope != nil
	}
	x.ticket.Select(s.Selection)
}

// tryTargets is tryEngines for a selector. It sends the request to one target after another, until the client has got a
// byte from an engine.
func (x *exchange) tryTargets(ctx context.Context) error {
	for pause := firstRetryPause; ; {
		e, err := x.awaitEngine(ctx, x.waitForTarget)
		if err != nil {
			return err
		}
		lostEngines := x.deliveries
		if err = x.prepareForTarget(); err == nil {
			err = x.send(ctx, e)
		}
		if err == nil || ctx.Err() != nil || x.released || x.client.hasRelayed() {
			return err
		}
		x.keepAlive() // An answer that was no stream has stopped them.

		reason := selector.Lost
		switch {
		case errors.Is(err, endpoint.ErrMoved):
			continue
		case !errors.Is(err, errEngineLost):
			reason, x.deliveries = skipReason(asError(err)), lostEngines
		case x.deliveries > 1:
			return Refusal(work.CodeUnavailable, "2 engines ended while they had this request, the last of model "+x.model.Name+
				": see gpupool models logs", 0)
		case x.mayReplay():
			if err := sleep(ctx, pause); err != nil {
				return err
			}
			pause *= 5
			continue
		default:
			err = Refusal(work.CodeUnavailable, "the engine of model "+x.model.Name+" ended before it responded: retry the request", time.Second)
		}
		if err := x.passOver(reason, err); err != nil {
			return err
		}
	}
}

// skipReason returns why a target's error sends a request on, or "" if no other target may get it.
func skipReason(e *Error) string {
	isCallersLimit := e.Status == http.StatusTooManyRequests && !e.fromEngine
	switch {
	case e.Status == http.StatusUnauthorized, e.Status == http.StatusGone, isCallersLimit:
		return ""
	case e.isServerFault():
		return selector.Failed
	}
	return selector.Rejected
}

// isFinal reports whether a client gets its present target's error.
func (x *exchange) isFinal(reason string, e *Error) bool {
	c := x.ticket.Choice()
	isMistake := reason == selector.Rejected && e.Code != codeContextLength
	return reason == "" || c.IsFirst && (isMistake || len(x.ruledOut(e)) == len(c.Others))
}

// ruledOut returns the other targets that must not get the request after an error: those whose context is no longer than the one
// that was too short, and remotes if one may have billed it.
func (x *exchange) ruledOut(e *Error) []string {
	if e.Code != codeContextLength && !e.mayBeBilled {
		return nil
	}
	c, all := x.ticket.Choice(), x.gateway.Endpoint.Catalogue()
	tooShort := x.gateway.contextOf(c.Model)
	return slices.DeleteFunc(slices.Clone(c.Others), func(name string) bool {
		m := all.FindTarget(name, "")
		if e.mayBeBilled {
			return m == nil || !m.IsRemote()
		}
		other := x.gateway.contextOf(m)
		return other == 0 || other > tooShort
	})
}

// contextOf returns a model's context length in tokens, or 0 if that is unknown.
func (g *Gateway) contextOf(m *resolve.Model) int {
	if m == nil {
		return 0
	}
	return cmp.Or(g.ContextLength(m.Name), m.ListedContext)
}

// passOver leaves the present target after its error. It returns the error for the client if no other is to be tried.
func (x *exchange) passOver(reason string, err error) error {
	s, c, e := x.selection, x.ticket.Choice(), asError(err)
	ruledOut := x.ruledOut(e)
	switch {
	case x.isFinal(reason, e):
		return err
	case c.IsFirst:
		s.first, s.firstError = c.Target, err
	case len(ruledOut) == len(c.Others):
		return x.giveUp(reason, err)
	}
	x.ticket.PassOver(reason, ruledOut...)
	return nil
}

// giveUp returns the first target's error, which says more than that of a stand-in, and has the request count for that
// target. If the selector has changed meanwhile, there may be only the given one.
func (x *exchange) giveUp(reason string, err error) error {
	s := x.selection
	if s.firstError == nil {
		return err
	}
	s.lastSkip = &selector.Skip{Target: x.ticket.Choice().Name, Reason: reason}
	x.setTarget(s.first)
	return s.firstError
}

// waitForTarget is waitForEngine for a selector. It goes through the targets that the scheduler refuses by itself, because
// a lane passes its error on to the requests behind this one.
func (x *exchange) waitForTarget(ctx context.Context) (endpoint.Engine, error) {
	if err := x.awaitTokens(ctx); err != nil {
		return endpoint.Engine{}, err
	}
	for entered := ""; ; {
		e, err := x.ticket.WaitForEngine(ctx)
		if c := x.ticket.Choice(); c != nil {
			x.setTarget(c.Target)
		}
		switch checked, isChecked := errors.AsType[*Error](err); {
		case err == nil:
			return e, x.checkKey()
		case ctx.Err() != nil, errors.Is(err, endpoint.ErrStopped):
		case errors.Is(err, endpoint.ErrNoTarget):
			err = x.giveUp(selector.Refused, noTarget(x.selection.Selector))
		case errors.Is(err, endpoint.ErrNewScope) && entered != x.selection.target.Name:
			entered = x.selection.target.Name
			err = x.gateway.AddScope(ctx, x.base().Name, x.caller)
		case isChecked: // The error is not the scheduler's; see checkWhileQueued.
			err = x.passOver(skipReason(checked), err)
		default:
			err = x.passOver(selector.Refused, x.publicRefusal(err))
		}
		if err != nil {
			return e, err
		}
	}
}

// setTarget makes the request count for a target.
func (x *exchange) setTarget(t endpoint.Target) {
	if x.selection.target != t {
		x.selection.target, x.model = t, t.Model
		x.beginUsage(x.usage.Began)
	}
}

// prepareForTarget applies the present target's parameters and rules to the body that the client sent.
func (x *exchange) prepareForTarget() error {
	s := x.selection
	if s.prepared == s.target {
		return nil
	}
	x.req.close()
	x.req = request{raw: s.original.raw, spool: s.original.spool, sharesSpool: s.original.spool != nil}
	s.prepared, x.mediaInlined, x.indexed = endpoint.Target{}, false, false
	_, err := x.prepareForEngine()
	return err
}

// holdBack returns an engine's error if the client must not get it yet, or nil if the response is to be relayed.
func (x *exchange) holdBack(ctx context.Context, e endpoint.Engine, resp *http.Response) error {
	if !x.chooses() || x.mayReplay() {
		return nil
	}
	failure, err := x.peekFailure(resp)
	switch {
	case err != nil:
		x.reportFailure(ctx, e, "its response ended in an error")
		return errors.Join(errEngineLost, err)
	case resp.StatusCode >= http.StatusBadRequest:
		failure = parseEngineError(resp.StatusCode, peekError(resp))
	}
	if failure == nil || x.isFinal(skipReason(failure), failure) {
		return nil
	}
	if resp.StatusCode == http.StatusOK && engine.IsFault(failure.Status) {
		x.reportFailure(ctx, e, "its response began with an error")
	}
	if seconds, err := strconv.ParseUint(resp.Header.Get("Retry-After"), 10, 31); err == nil {
		failure.RetryAfter = time.Duration(seconds) * time.Second
	}
	return failure
}

// noteSkips adds the skipped targets to the usage of a request that has ended.
func (x *exchange) noteSkips() {
	s, u := x.selection, &x.usage
	if x.ticket.Choice() == nil {
		return
	}
	skipped := x.ticket.Choice().Skipped
	if s.lastSkip != nil {
		skipped = append(slices.Clip(skipped), *s.lastSkip)
	}
	u.Split = x.ticket.Choice().BySplit && s.lastSkip == nil
	for _, skip := range skipped {
		if skip.Target != u.Target {
			u.Skipped = append(u.Skipped, apitype.ModelSkip{Model: skip.Target, Reason: skip.Reason, State: x.ticket.Choice().States[skip]})
		}
	}
}
