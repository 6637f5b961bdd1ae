package openai

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/slots"
)

// Callers share an engine's prefix cache only within their scope. Otherwise one could confirm a guess of another's prompt,
// by the count of cached tokens or by the speed of the answer.

// sharedTenant has the keys that were made without a tenant. They go to unrelated people, so each is a scope of its own.
const sharedTenant = "default"

// ownKey is the key that sets the caller apart within its tenant, or "".
func (c Caller) ownKey() string {
	if c.Tenant == sharedTenant {
		return c.Key
	}
	return ""
}

// TenantScope identifies the callers who share the prefix cache of a llama.cpp. It is stored.
func (c Caller) TenantScope() string {
	if c.isOperatorsOwn() {
		return cachescope.Operators
	}
	return Caller{Tenant: c.Tenant, TenantCreated: c.TenantCreated, relayedFor: c.relayedFor}.CacheScope()
}

// isOperatorsOwn reports whether the prompt is an operator's, and not just sent with an operator's token.
func (c Caller) isOperatorsOwn() bool { return c.AllModels && c.relayedFor == "" }

// noteRelayedScope makes each salt of another gpupool a scope of its own, also on the engines that ignore a salt. That server's
// tenants all come with one key.
func (x *exchange) noteRelayedScope() {
	if salt := x.req.json.fields[cachescope.SaltField]; salt != nil && len(x.hops()) > 0 {
		x.caller.relayedFor = fmt.Sprintf(" %.16x", sha256.Sum256(salt))
	}
}

// CacheScope identifies the callers who share any other prefix cache. It is stored.
func (c Caller) CacheScope() string {
	return fmt.Sprintf("%q %d %q", c.Tenant, c.TenantCreated, c.ownKey()) + c.relayedFor
}

// scoped replaces a value of the client's by one that nobody outside its scope can produce. vLLM takes a salt of at most
// 128 characters, without "@", "/" or a backslash.
func (x *exchange) scoped(value []byte) json.RawMessage {
	var text string
	if len(value) > 0 && json.Unmarshal(value, &text) == nil { // Spellings of one string are the same, and so are null and "".
		value = []byte(text)
	}
	mac := hmac.New(sha256.New, x.gateway.Secret)
	mac.Write(slices.Concat([]byte("cache scope "+x.caller.CacheScope()), value))
	return jsonString(hex.EncodeToString(mac.Sum(nil)))
}

// readsPrompt reports whether a path of a known engine runs the model on its input.
func readsPrompt(path string) bool {
	return !strings.Contains(path, "token") && !strings.Contains(path, "template") && responseID(path) == "" &&
		!slices.Contains([]string{"/v1/models", "/models", "/props", "/version", "/health"}, strings.TrimSuffix(path, "/"))
}

// pools reports whether a path embeds, scores or classifies its input. Decisions are scores of a few labels, and SGLang
// refuses one that has a salt (DecisionRequest in srt/entrypoints/openai/protocol.py).
func pools(path string) bool {
	path = strings.TrimSuffix(path, "/")
	return slices.Contains([]string{"embeddings", "embedding", "embed", "encode", "rerank", "reranking", "score", "classify", "pooling", "decisions"},
		path[strings.LastIndexByte(path, '/')+1:])
}

// takesUploads reports whether a path belongs to the APIs for sound and pictures, whose bodies may be forms.
func takesUploads(path string) bool {
	return strings.HasPrefix(path, "/v1/audio/") || strings.HasPrefix(path, "/v1/images/") || strings.HasPrefix(path, "/sdapi/")
}

// checkReadable rejects a body for a known engine in which the gateway can neither set a salt nor find the media. Engines
// accept more than strict JSON: NaN, UTF-16, and forms.
func (x *exchange) checkReadable(parseErr error) error {
	q := &x.req
	isForm := q.upload != nil && q.upload.fields != nil
	switch {
	case q.json.fields != nil, q.upload == nil && len(q.raw) == 0, isForm && takesUploads(x.path), !x.kind().IsKnown():
		return nil
	case parseErr != nil:
		return parseErr
	}
	return invalid("expected a JSON object in UTF-8 as the body of %s", truncate(x.path))
}

// kind is that of the model's present revision.
func (x *exchange) kind() engine.Kind {
	kind, _ := engine.Find(x.model.Engine) // The server has checked it.
	return kind
}

// base is the model whose engines serve the request.
func (x *exchange) base() *resolve.Model {
	if m := x.gateway.baseOf(x.model.Name); m != nil {
		return m
	}
	return x.model
}

// takesSalt reports whether the request's route keeps the prompts of different salts apart.
func (x *exchange) takesSalt(rules engine.Isolation) bool {
	if pools(x.path) {
		return rules.SaltsPooling && readsPrompt(x.path)
	}
	return rules.SaltsGeneration && !takesUploads(x.path) && readsPrompt(x.path)
}

// isolate changes a JSON body so that the request shares nothing with those of other scopes.
func (x *exchange) isolate(body object, rules engine.Isolation) {
	for _, name := range rules.IDFields {
		delete(body.fields, name)
	}
	if !x.takesSalt(rules) {
		return
	}
	if _, isPreset := x.req.preset(x.model, x.modelInPath)[cachescope.SaltField]; !isPreset && !x.model.DecidesCacheSalt() {
		body.fields[cachescope.SaltField] = x.scoped(body.fields[cachescope.SaltField])
	}
}

// describeCall sets x.caller.Call, before the body is spilled. It tags an operator's text if that is needed.
func (x *exchange) describeCall() {
	q, m, c := &x.req, x.base(), &x.caller
	if x.slotRequest = (slots.Request{}); m.MarksChats {
		x.describeSlotRequest()
	}
	if c.Call = (cachescope.Call{}); !readsPrompt(x.path) {
		return
	}
	c.Call = cachescope.Call{Scope: c.CacheScope(), Tenant: c.TenantScope(), Pools: pools(x.path), Unmarked: takesPlainPrompts(x.path)}
	if !m.MarksChats || q.json.fields == nil {
		return
	}
	if c.isOperatorsOwn() {
		c.Call.Tagged = x.needsTag(m) && addTag(q.json, !c.Call.Unmarked)
	} else {
		c.Call.HasTag = hasTag(q.raw)
	}
}

// enterScope has the request's Call stored with a model whose engines ignore a salt, before any of them gets its prompt.
func (x *exchange) enterScope(ctx context.Context) error {
	if m := x.base(); x.gateway.AddScope != nil && m.MustRecord(x.caller.Call) {
		return x.gateway.AddScope(ctx, m.Name, x.caller)
	}
	return nil
}
