package openai

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/sharedctx"
	"github.com/gpupool/gpupool/internal/models/slo"
	"github.com/gpupool/gpupool/internal/models/slots"
)

// exchange is one request and its response.
type exchange struct {
	gateway       *Gateway
	r             *http.Request
	caller        Caller
	admitted      *admission
	model         *resolve.Model // nil until the body is read, unless modelInPath is set
	selection     *selection     // nil unless the request names a selector; model is then one of its targets
	modelInPath   string         // the model's name, if the URL is /models/NAME/... or /upstream/NAME/...
	path          string         // the escaped URL path to request from the engine
	req           request
	reservedBytes int64  // the request body's part of the gateway's memory budget
	worker        uint64 // the required worker, if any; after dispatch, the actual one
	replica       string // the name of the engine on that worker
	client        *client
	ticket        *endpoint.Ticket // the request's handle in the model scheduler
	mediaEdits    []mediaEdit      // that prepare found to be needed
	hasMedia      bool             // in any form
	mediaInlined  bool             // the body has had its edits
	withURLs      *request         // the body before its media were fetched; nil if none were
	media         *mediaFile       // nil unless the body refers to it
	slotRequest   slots.Request

	// These are for an engine whose requests share one context.
	contextRequest sharedctx.Request
	promptEstimate int
	claim          *sharedctx.Claim // nil for any other engine
	lengthChecked  *resolve.Model   // see checkWhileQueued
	alone          bool             // the request has collided with others

	// These depend on the engine that has the request.
	slot          *int   // see slots.Grant; nil unless the engine separates its slots
	freeSlot      func() // nil unless it holds a slot
	engineDialect engine.Dialect
	engineConn    engineConn
	rename        renamer // rewrites the model's name in the response
	hideUsage     bool    // the stream's usage event was requested by us, not by the client

	usage            Usage
	reservedTokens   int // counted against rate limits until the usage is known
	unreportedTokens int // not yet reported to the scheduler
	lastReport       time.Time
	released         bool
	sawDone          bool // the stream has had OpenAI's final event
	deliveries       int  // attempts that reached an engine
	indexed          bool // the response's ID is in the index of stored responses
}

// errEngineLost means that an engine failed before the client got any of its response, so that another
// engine can take over.
var errEngineLost = errors.New("the engine is gone")

// proxy gets the request answered and fills in x.usage. It returns http.ErrAbortHandler if the response
// is incomplete and has no way to say so, and endpoint.ErrStopped if the next leader has answered.
func (x *exchange) proxy(w http.ResponseWriter, arrival event.RequestArrived) error {
	x.beginUsage(arrivalTime(x.r.Context()))
	x.ticket = x.gateway.Endpoint.NewTicket(x.model, arrival)
	if x.chooses() {
		x.beginSelection()
	}
	if x.chooses() || x.kind().SharedContext {
		x.ticket.WhileQueued = x.checkWhileQueued
	}
	x.client = newClient(w, x.r, &x.gateway.memory.unread)
	defer x.client.close()
	defer x.release() // in case of a panic
	x.keepAlive()

	err := x.answerUnlessEnded()
	x.release()
	if successor := failoverOf(x.r.Context()).Successor; successor != nil && errors.Is(err, endpoint.ErrStopped) {
		x.admitted.leaveLane()
		x.passOn(w, successor)
		return err
	}
	if x.chooses() {
		x.noteSkips()
	}
	if err != nil {
		err = x.fail(err)
	}
	u := &x.usage
	u.inBatch = x.admitted.lane != nil && x.admitted.lane.isBatch.Load()
	u.estimatedPrompt, u.maxTokens = arrival.PromptTokens, arrival.MaxTokens
	u.judge(time.Now(), x.req.stream, arrival.MaxTokens)
	// Estimate the usage if the engine did work but reported none, as after a disconnect.
	engineDidWork := u.OutputTokens > 0 ||
		u.Disconnected && !u.Sent.IsZero() || // The client left after the request was sent.
		u.Error == "" && generatesText(x.path) ||
		u.Error == "" && u.WentOut != "" && readsPrompt(x.path) // A remote bills for embeddings and scores too.
	if u.PromptTokens == 0 && engineDidWork {
		u.PromptTokens = arrival.PromptTokens
		if u.Disconnected && !x.req.stream && generatesText(x.path) { // Assume that it generated at the pace of the SLO.
			estimate := int(time.Since(u.Sent) / max(x.model.ITLLimit, time.Millisecond))
			u.OutputTokens = min(estimate, cmp.Or(arrival.MaxTokens, x.reservedTokens))
		}
	}
	return err
}

// beginUsage starts the request's record, for its present model.
func (x *exchange) beginUsage(arrived time.Time) {
	m := x.model
	x.usage = Usage{Model: m.Name, Tenant: x.caller.Tenant, Began: arrived, stream: slo.Stream{TTFTLimit: m.TTFTLimit, ITLLimit: m.ITLLimit}}
	if s := x.selection; s != nil {
		x.usage.Selector, x.usage.Target = s.Selector.Name, s.target.Name
	}
}

func (x *exchange) keepAlive() {
	if x.req.stream && generatesText(x.path) {
		x.client.keepAlive(x.ticket.HasEngine)
	}
}

// answerUnlessEnded is tryEngines, for a request that an operator can see and end, also by revoking its key.
func (x *exchange) answerUnlessEnded() error {
	ctx, cancel := context.WithCancelCause(x.r.Context())
	defer cancel(nil)
	x.ticket.Sender = endpoint.Sender{RequestID: x.caller.RequestID, KeyName: x.caller.KeyName, Arrived: x.usage.Began, Cancel: cancel}
	x.ticket.Sender.Call = x.caller.Call
	if x.caller.IsRevoked != nil {
		defer watchRevocation(ctx, x.caller.IsRevoked, cancel).Stop()
	}
	try := x.tryEngines
	if x.chooses() {
		try = x.tryTargets
	}
	err := try(ctx)
	if err != nil && errors.Is(context.Cause(ctx), errRevoked) {
		return &Error{Status: http.StatusUnauthorized, Code: "invalid_api_key", Message: errRevoked.Error()}
	}
	if err == nil || !errors.Is(context.Cause(ctx), endpoint.ErrEnded) {
		return err
	}
	return &Error{
		Status:  http.StatusGone, // The SDKs would repeat the request after a 409, a 429 or any 5xx.
		Code:    "request_ended",
		Message: "an operator ended the running requests of model " + x.model.Name + " (gpupool models unload --force)",
	}
}

var errRevoked = errors.New("the API key was revoked during this request")

// watchRevocation cancels a request within two seconds of its key's revocation. Most end sooner, and cost only a timer.
func watchRevocation(ctx context.Context, isRevoked func() bool, cancel context.CancelCauseFunc) *time.Timer {
	return time.AfterFunc(2*time.Second, func() {
		switch {
		case ctx.Err() != nil:
		case isRevoked():
			cancel(errRevoked)
		default:
			watchRevocation(ctx, isRevoked, cancel)
		}
	})
}

// firstRetryPause gives a worker the time to notice that its engine has ended.
const firstRetryPause = 100 * time.Millisecond

// tryEngines sends the request to one engine after another. It replays it only once, because the request may be
// what kills them. The scheduler limits the attempts that reach no engine.
func (x *exchange) tryEngines(ctx context.Context) error {
	for pause := firstRetryPause; ; pause *= 5 {
		e, err := x.awaitEngine(ctx, x.waitForEngine)
		if err != nil {
			return err
		}
		if err = x.send(ctx, e); !errors.Is(err, errEngineLost) || ctx.Err() != nil {
			return err
		}
		if x.deliveries > 1 {
			return Refusal(work.CodeUnavailable, "2 engines of model "+x.model.Name+" ended while they had this request: see gpupool models logs", 0)
		}
		if err := sleep(ctx, pause); err != nil {
			return err
		}
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// awaitEngine calls wait when it is the request's turn in its lane, which may be hours after its arrival.
func (x *exchange) awaitEngine(ctx context.Context, wait func(context.Context) (endpoint.Engine, error)) (endpoint.Engine, error) {
	e, err := x.admitted.waitForEngine(ctx, wait)
	switch {
	case errors.Is(err, errBacklogRefused):
		x.usage.deferred = true
		return e, Refusal(work.CodeUnavailable, err.Error(), time.Second)
	case err == nil, errors.Is(err, endpoint.ErrStopped):
		return e, err
	}
	return e, x.publicRefusal(err)
}

// publicRefusal returns the scheduler's error as the caller may see it.
func (x *exchange) publicRefusal(err error) *Error {
	refusal := *asError(err)
	refusal.wasRemoved = refusal.Code == string(work.CodeNotFound)
	if refusal.Status == http.StatusServiceUnavailable && !x.caller.AllModels { // It may quote other tenants' prompts.
		refusal.Message = fmt.Sprintf("model %[1]s is unavailable: retry later; an operator sees why with gpupool models show %[1]s", x.model.Name)
	}
	return &refusal
}

func (x *exchange) waitForEngine(ctx context.Context) (e endpoint.Engine, err error) {
	if err = x.awaitTokens(ctx); err == nil {
		err = x.enterScope(ctx)
	}
	if err == nil {
		e, err = x.ticket.WaitForEngine(ctx)
	}
	if err == nil {
		err = x.checkKey()
	}
	return e, err
}

// awaitTokens reserves the tokens of a backlog, unless an earlier attempt has.
func (x *exchange) awaitTokens(ctx context.Context) error {
	if !x.admitted.backlog || x.admitted.reservedTokens > 0 {
		return nil
	}
	return x.admitted.awaitTokens(ctx, x.reservedTokens)
}

func (x *exchange) checkKey() error {
	if x.caller.IsInvalid != nil && x.caller.IsInvalid() {
		return &Error{Status: http.StatusUnauthorized, Code: "invalid_api_key", Message: "the API key was revoked while this request waited"}
	}
	return nil
}

// release tells the scheduler that the engine has finished the request, even if the client is still reading.
func (x *exchange) release() {
	if !x.released {
		x.released = true
		if x.claim != nil {
			x.claim.Release()
		}
		x.releaseSlot()
		x.ticket.Finish()
	}
}

// fail tells the client why it gets no response, or no more of it.
func (x *exchange) fail(err error) error {
	e := asError(err)
	if x.r.Context().Err() != nil { // Either the client has left and reads nothing, or the server is stopping.
		e = Refusal(work.CodeUnavailable, "the server is stopping: retry in a moment", time.Second)
		x.usage.Disconnected = !errors.Is(context.Cause(x.r.Context()), http.ErrServerClosed)
	}
	x.usage.setError(e)
	if x.selection != nil && !x.client.stopKeepAlive() {
		x.client.w.Header().Set(apitype.HeaderModel, x.selection.target.Name)
	}
	return x.client.fail(e)
}
