// Package openai is the model API: a reverse proxy that routes OpenAI's, Anthropic's and the engines' own
// inference requests by model. It parses only what routing and accounting need, and relays the rest as it is.
//
// A request costs no goroutine of its own unless its client falls behind. Small JSON bodies are held in
// memory and all others on disk, so that another engine can take over if one is lost before it responds.
package openai

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/remote"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// Caller is the authenticated sender of a request.
type Caller struct {
	Tenant    string  // is charged for the request, and owns the responses that it stores
	AllModels bool    // an operator, who may use every model and see its engines' output
	Weight    float64 // the tenant's weight in fair queuing; 0 means 1

	TenantCreated work.Time // tells the tenant from a removed one of the same name

	Key, KeyName string      // the token or user within the tenant
	RequestID    string      // its X-Request-Id
	IsInvalid    func() bool // the key has expired, or was rotated or revoked, so a waiting request must not start; may be nil
	IsRevoked    func() bool // a running answer must end too; may be nil

	// The gateway sets these, for each request.
	Call       cachescope.Call
	relayedFor string // see noteRelayedScope

	// The limits of an inference key. Zero values mean none.
	Models                             []string // names or aliases
	RequestsPerMinute, TokensPerMinute int
	work.Allowance
	Spent work.Spending // as it was last stored
}

// Allows reports whether the caller's key is good for a model under one of its names. The plain names stand for each
// other. An alias with a preset or an adapter stands only for itself, so that a key for it cannot escape those.
func (c Caller) Allows(m *resolve.Model, name string) bool {
	return len(c.Models) == 0 || slices.Contains(c.Models, name) || m.IsPlainName(name) && slices.ContainsFunc(c.Models, m.IsPlainName)
}

// Allows is Caller.Allows for the model that has a name or alias now.
func (g *Gateway) Allows(c Caller, name string) bool {
	return c.Allows(cmp.Or(g.Endpoint.Catalogue().Find(name, ""), &resolve.Model{}), name)
}

// scope is the tenant whose models the caller may use; "" means all.
func (c Caller) scope() string {
	if c.AllModels {
		return ""
	}
	return c.Tenant
}

// UsageRecorder receives the usage of each request that was routed to a model.
type UsageRecorder interface{ RecordUsage(Usage) }

// Gateway serves the inference routes.
type Gateway struct {
	Endpoint *endpoint.Endpoint
	Limits   *Limits
	Recorder UsageRecorder       // may be nil
	Account  func(Caller, Usage) // like Recorder, but also gets the caller; may be nil
	Refused  func(Caller, Usage) // gets the requests that count against no model; may be nil
	Log      *slog.Logger

	// FindStored returns the name of the model that a tenant knows by a name or alias, or "". It serves a follower,
	// whose Endpoint has no models, and may be nil.
	FindStored func(name, tenant string) string

	// Secret is the key from which cache salts are derived. It must outlive the server, as the engines do.
	Secret []byte

	// AddScope stores a caller's Call with a model with resolve.Model.TracksScopes, and returns once the Endpoint knows.
	// AddTemplate does so for a chat template; see cachescope.Record.WithTemplate. They may be nil.
	AddScope    func(ctx context.Context, model string, c Caller) error
	AddTemplate func(ctx context.Context, model, launchID, template string) error

	// MediaHosts are allowed in the URLs of media, beside the public internet; see egress.Policy.
	MediaHosts []string

	// Dir holds uploads in transit and the index of stored responses. If it is empty, uploads go to the
	// system's temporary directory and the index is lost at exit.
	Dir string

	disk     fsutil.Guard // of Dir
	memory   bodyMemory
	load     relayLoad
	listings listings
	stored   storedIndex
	slots    slotTables
}

// ServeInference serves one of Routes.
func (g *Gateway) ServeInference(w http.ResponseWriter, r *http.Request, c Caller) {
	path := r.URL.EscapedPath()
	if strings.HasPrefix(path, versionless) {
		path = path[len(versionless)-1:] // For an engine whose API has no /v1: /v/PATH becomes /PATH.
	}
	g.serve(w, &exchange{gateway: g, r: r, caller: c, path: path})
}

// ServeUpstream serves /models/NAME/PATH and /upstream/NAME/PATH, which reach PATH on an engine of that model.
func (g *Gateway) ServeUpstream(w http.ResponseWriter, r *http.Request, c Caller) {
	x := &exchange{gateway: g, r: r, caller: c}
	if err := x.routeByPath(); err != nil {
		x.req.model = x.modelInPath
		x.noteRefusal(err)
		reject(w, r, err)
		return
	}
	g.serve(w, x)
}

// routeByPath splits the URL's path into a model, whose name may contain slashes, and the engine's path.
func (x *exchange) routeByPath() error {
	const maxSegments = 4 // in a model's name
	// Drop the empty part before the first slash, and "models" or "upstream". Then try ever longer names: for
	// /models/org/m/tokenize, first "org" and then "org/m".
	parts := strings.SplitN(x.r.URL.EscapedPath(), "/", 2+maxSegments+1)[2:]
	for n := 1; n <= min(len(parts), maxSegments) && x.model == nil; n++ {
		x.modelInPath, _ = url.PathUnescape(strings.Join(parts[:n], "/")) // net/http has checked the escapes.
		x.model = x.gateway.visibleModel(x.modelInPath, x.caller)
		x.path = "/" + strings.Join(parts[n:], "/")
	}
	if x.model == nil {
		name, _ := url.PathUnescape(parts[0])
		return x.gateway.unknownModel(name, x.caller)
	}
	if x.model.IsSelector() {
		return notForSelectors(x.model)
	}
	if x.model.IsRemote() && !remote.Relays(x.path) && !x.isHealthOrMetrics() {
		return notForRemotes(x.model)
	}
	// Metrics reveal all tenants' activity, so they need access to all models.
	permittedMetricsRead := x.path == "/metrics" && x.isHealthOrMetrics() && x.caller.AllModels
	if !exposed(x.model.Engine, x.r.Method, x.path) && !permittedMetricsRead {
		return &Error{
			Status:  http.StatusNotFound,
			Code:    "not_found",
			Message: fmt.Sprintf("%s is not an inference route of %s, and only those are exposed", truncate(x.path), x.model.Engine),
		}
	}
	return nil
}

// serve admits, reads, routes and proxies a request.
func (g *Gateway) serve(w http.ResponseWriter, x *exchange) {
	r, c := x.r, x.caller
	if strings.EqualFold(r.Header.Get("Upgrade"), "websocket") {
		reject(w, r, invalid("WebSockets are not supported, as ComfyUI and the Realtime API would need: use the model's HTTP routes"))
		return
	}
	admitted, err := g.Limits.admit(c, time.Now())
	if err != nil {
		x.noteRefusal(err)
		reject(w, r, err)
		return
	}
	defer admitted.release()
	x.admitted = admitted
	// A status request, such as for metrics, must not start or wake the model. An unknown model is reported below.
	if x.model != nil && x.isHealthOrMetrics() || x.isPropsPoll() && x.route() == nil {
		x.poll(w)
		return
	}

	defer func() {
		x.req.close()
		if s := x.selection; s != nil && s.original != nil {
			s.original.close()
		}
		x.closeMedia()
		g.memory.held.Add(-x.reservedBytes)
	}()
	if err := x.readRequest(w, admitted); err != nil {
		x.noteRefusal(err)
		reject(w, r, err)
		return
	}
	if failoverOf(r.Context()).Failed {
		x.countUnserved()
		return
	}
	arrival, err := x.admitToModel()
	if err != nil {
		x.req.raw, x.req.json = nil, object{} // Free the body now, as the client may be slow to read the error.
		if s := x.selection; s != nil && s.original != nil {
			s.original.raw = nil
		}
		writeError(w, r, asError(err))
		return
	}
	err = x.proxy(w, arrival)
	// Replace the tokens that were reserved against the rate limits with the actual count.
	admitted.settle(x.usage.PromptTokens+x.usage.OutputTokens, time.Now())
	if !errors.Is(err, endpoint.ErrStopped) {
		g.record(c, x.usage)
	}
	if errors.Is(err, http.ErrAbortHandler) {
		panic(http.ErrAbortHandler) // Only a broken connection tells this client that the response is incomplete.
	}
}

// admitToModel prepares a request that has been read, and applies the limits that depend on its model and its tokens. It
// records any error, and leaves the response to its caller.
func (x *exchange) admitToModel() (event.RequestArrived, error) {
	arrival, err := x.prepareForEngine()
	if err == nil { // A request for a stored response waits for one replica, and would block a lane.
		arrival.Backlog, err = x.admitted.enter(x.requestedModel().Name, arrival.Unstreamed && x.worker == 0)
	}
	if err != nil {
		x.recordRejection(err)
		return arrival, err
	}
	if arrival.Backlog { // A backlog reserves its tokens when its turn comes.
		arrival.AffinityKey = 0 // Conversations count toward the size of a KV cache.
		return arrival, nil
	}
	if err := x.admitted.reserveTokens(x.reservedTokens, time.Now()); err != nil {
		x.noteRefusal(err)
		return arrival, err
	}
	return arrival, nil
}

// recordRejection records a fault of the server as a failed request of the model, and any other error as a refusal.
func (x *exchange) recordRejection(err error) {
	e := asError(err)
	hasTooManyMedia := x.mediaEdits != nil && e.Status == http.StatusTooManyRequests // That is a refusal for an upload too.
	if x.model == nil || !e.isServerFault() || hasTooManyMedia {
		x.noteRefusal(err)
		return
	}
	x.beginUsage(time.Now())
	x.usage.setError(e)
	x.gateway.record(x.caller, x.usage)
}

// requestedModel is the model that the client named, which may be a selector.
func (x *exchange) requestedModel() *resolve.Model {
	if x.selection != nil {
		return x.selection.Selector
	}
	return x.model
}

func (g *Gateway) record(c Caller, u Usage) {
	if g.Account != nil {
		g.Account(c, u)
	}
	if g.Recorder != nil {
		g.Recorder.RecordUsage(u)
	}
}

// route finds the request's model. If the request refers to a stored response, route also finds that response's engine.
//
// With the Responses API, an engine stores a response so that later requests can fetch or continue it by its ID. Those
// requests must go to the same engine.
func (x *exchange) route() error {
	if s := x.selection; s != nil { // It is being prepared again.
		x.req.model = s.target.Name
		return nil
	}
	stored, err := x.storedReference()
	if err != nil {
		return err
	}
	if x.modelInPath != "" {
		if err := x.checkNameInBody(); err != nil {
			return err
		}
	} else {
		x.req.model = cmp.Or(x.req.model, x.nameFor(stored), x.r.URL.Query().Get("model"))
		if x.model, err = x.gateway.findModel(x.req.model, x.caller); err == nil && x.model.IsSelector() {
			err = x.routeSelector(stored)
		}
		if err != nil {
			return err
		}
	}
	// Another model's engine may have issued the same ID to another tenant.
	if stored.ID != "" && x.gateway.baseOf(stored.Model) != x.gateway.baseOf(x.model.Name) {
		return responseNotFound(stored.ID, "model "+x.model.Name)
	}
	x.worker, x.replica = stored.Worker, stored.Engine
	return nil
}

// checkNameInBody keeps a key's limits in force if the path names the model. The body's name selects the preset and the
// adapter, so it must be allowed too.
func (x *exchange) checkNameInBody() error {
	m, q, c := x.model, &x.req, x.caller
	isOwnName := q.model == m.Name || slices.Contains(m.Aliases, q.model)
	switch {
	case isOwnName && !c.Allows(m, q.model):
		return x.gateway.unknownModel(q.model, c)
	case !isOwnName && !c.Allows(m, m.Name) && (q.model != "" || len(m.OwnAdapters) > 0):
		q.model = x.modelInPath // The engine may know the body's name as the base model or as another adapter.
	}
	return nil
}

// baseOf returns the named model or, if that is a LoRA adapter, its base model. It returns nil for an unknown name.
func (g *Gateway) baseOf(name string) *resolve.Model {
	all := g.Endpoint.Catalogue()
	m := all.Find(name, "")
	if m != nil && m.Base != "" {
		return all.Find(m.Base, "")
	}
	return m
}

// visibleModel returns the model with a name or alias if the caller may use it, or nil.
func (g *Gateway) visibleModel(name string, c Caller) *resolve.Model {
	if m := g.Endpoint.Catalogue().Find(name, c.scope()); m != nil && c.Allows(m, name) {
		return m
	}
	return nil
}

func (g *Gateway) findModel(name string, c Caller) (*resolve.Model, error) {
	if name == "" {
		return nil, &Error{
			Status:  http.StatusBadRequest,
			Param:   "model",
			Code:    "missing_model",
			Message: "the request names no model: " + g.availableModelsHint(c),
		}
	}
	if m := g.visibleModel(name, c); m != nil {
		return m, nil
	}
	return nil, g.unknownModel(name, c)
}

func (g *Gateway) unknownModel(name string, c Caller) *Error {
	if !g.Endpoint.Catalogue().IsLoaded() { // Clients retry a 503, but not a 404.
		return Refusal(work.CodeUnavailable, "the server is starting and has not loaded its models yet: retry in a moment", time.Second)
	}
	name = truncate(name)
	hint := g.availableModelsHint(c)
	// SimilarNames ignores a key's list of models, so a key that has one gets no suggestions.
	if similar := g.Endpoint.Catalogue().SimilarNames(name, c.scope()); len(similar) > 0 && len(c.Models) == 0 {
		hint = "did you mean " + strings.Join(similar, " or ") + "?"
	}
	return &Error{
		Status:  http.StatusNotFound,
		Param:   "model",
		Code:    "model_not_found",
		Message: fmt.Sprintf("there is no model %q: %s", name, hint),
	}
}

// availableModelsHint names some of the models that a caller may use.
func (g *Gateway) availableModelsHint(c Caller) string {
	const maxNames = 5
	var names []string
	for _, m := range g.Endpoint.Catalogue().All {
		own := append([]string{m.Name}, m.Aliases...)
		if i := slices.IndexFunc(own, func(name string) bool { return c.Allows(m, name) }); i >= 0 && g.Endpoint.Catalogue().Allows(m, c.scope()) && !m.Unlisted {
			names = append(names, own[i])
		}
	}
	switch {
	case len(names) == 0:
		return "there is none for you yet (gpupool models add)"
	case len(names) > maxNames:
		return "there are " + strings.Join(names[:maxNames], ", ") + " and others (GET /v1/models)"
	}
	return "there are " + strings.Join(names, ", ")
}
