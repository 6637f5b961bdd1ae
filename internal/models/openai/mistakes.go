package openai

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// This file explains the mistakes of clients, which engines report obscurely or as faults of their own.

// maxErrorBytes is how much of an engine's error is searched for a mistake.
const maxErrorBytes = 16 << 10

// mistakeIn returns the client's mistake that an engine's response stands for, or nil. It leaves the body readable.
func (x *exchange) mistakeIn(resp *http.Response) *Error {
	isTransient := resp.StatusCode == http.StatusServiceUnavailable || resp.StatusCode == http.StatusTooManyRequests
	if resp.StatusCode < http.StatusBadRequest || isTransient || !x.isInference() || resp.Header.Get("Content-Encoding") != "" {
		return nil
	}
	said := parseEngineError(resp.StatusCode, peekError(resp))
	e := x.explain(said)
	if e == nil {
		return nil
	}
	e.Status, e.cause = cmp.Or(e.Status, http.StatusBadRequest), e.Message
	e.Message += " (its engine says: " + said.Message + ")"
	return e
}

// peekError returns the start of an engine's error, and leaves it readable.
func peekError(resp *http.Response) []byte {
	body := bufio.NewReaderSize(resp.Body, maxErrorBytes)
	head, _ := body.Peek(maxErrorBytes) // The next read repeats an error.
	resp.Body = struct {
		io.Reader
		io.Closer
	}{body, resp.Body}
	return head
}

// explain recognises a mistake in an engine's error. The texts are those of llama.cpp's tools/server (server-context.cpp,
// server-common.cpp and server-chat.cpp), and of the entrypoints/openai packages of vLLM and SGLang.
func (x *exchange) explain(said *Error) *Error {
	m, text := x.model, strings.ToLower(said.Message)
	has := func(parts ...string) bool {
		return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
	}
	continues := x.req.json.text("previous_response_id") != ""
	lacksRoute := said.Status == http.StatusNotImplemented || said.Status == http.StatusNotFound || has("does not support")
	route := strings.TrimPrefix(x.path, "/v1")
	switch {
	case generatesText(x.path) && isPooling(m.ListedKind) && (lacksRoute || has("logits computation")), has("does not logits computation"):
		return wrongKind(m, "chat")
	case route == "/embeddings" && lacksRoute && m.ListedKind != apitype.KindEmbedding && m.ListedKind != "":
		return wrongKind(m, "embedding")
	case strings.Contains(route, "/rerank") && lacksRoute && m.ListedKind != apitype.KindReranking && m.ListedKind != "":
		return wrongKind(m, "reranking")
	case has("image input is not supported", "audio input is not supported", "is not a multimodal model", "does not support image"):
		return &Error{Code: "unsupported_input", Param: "messages", Message: "model " + m.Name + " does not take this kind of input: " +
			"send only text, or use a multimodal model"}
	case has("increase the physical batch size", "larger than the max context size"):
		return &Error{Code: codeContextLength, Param: "input", Message: "the input is too long for model " + m.Name + ": split it into shorter pieces"}
	case said.Code == codeContextLength && has("available context size"): // llama.cpp advises what only an operator can do.
		return &Error{Code: codeContextLength, Param: "messages", Message: "the input is too long for model " + m.Name + ": shorten it"}
	case continues && said.Status < http.StatusInternalServerError && (said.Status == http.StatusNotFound || has("previous_response_id", "store")):
		return &Error{Code: "previous_response_not_found", Param: "previous_response_id", Message: "the engine of model " + m.Name +
			" has not stored that response: " + storeAdvice}
	}
	return nil
}

const storeAdvice = "send the whole conversation as input, without previous_response_id. vLLM stores responses only with " +
	"VLLM_ENABLE_RESPONSES_API_STORE=1, SGLang with --enable-response-store, and llama.cpp never"

func isPooling(kind string) bool {
	return kind == apitype.KindEmbedding || kind == apitype.KindReranking
}

func wrongKind(m *resolve.Model, needed string) *Error {
	advice := "choose a model of the kind " + needed + " from /v1/models"
	if route := engine.RouteOf(m.ListedKind); route != "" && m.ListedKind != needed {
		advice = "call it at " + route + ", or " + advice
	}
	text := "model " + m.Name + " is no " + needed + " model: " + advice
	return &Error{Status: http.StatusBadRequest, Code: "wrong_model_kind", Param: "model", Message: text, cause: text}
}

// ExplainBaseURL answers a request whose path has lost or doubled its /v1, and reports whether it was one.
func ExplainBaseURL(w http.ResponseWriter, r *http.Request) bool {
	path := r.URL.Path
	var advice string
	switch {
	case strings.HasPrefix(path, "/v1/v1/"):
		advice = "this client adds /v1 by itself, so remove /v1 from its base URL"
	case !apitype.OfModels(path) && apitype.OfModels("/v1"+path):
		advice = "add /v1 to the end of the client's base URL"
	default:
		return false
	}
	reject(w, r, &Error{Status: http.StatusNotFound, Code: string(work.CodeNotFound), Message: "there is no " + truncate(path) + ": " + advice})
	return true
}

// logCause describes an error for the request log. Most messages may quote a prompt, or name models that only their
// caller may see, so they are not used.
func (e *Error) logCause() string {
	switch {
	case e.cause != "":
		return e.cause
	case e.Code == codeContextLength:
		return "the input exceeds the model's context"
	case e.fromEngine:
		return fmt.Sprintf("its engine returned status %d", e.Status)
	case e.Code == "model_not_found":
		return "there is no such model for this key"
	case e.Code == "missing_model":
		return "the request names no model"
	case e.Code == "response_not_found":
		return "the stored response is unknown"
	case e.Status == http.StatusBadRequest:
		return "the request is malformed"
	case e.Status >= http.StatusInternalServerError:
		return "no engine could answer: gpupool models show says why"
	}
	return e.Message
}

// noteRefusal logs a request that was turned away before it was queued. It counts against no model.
func (x *exchange) noteRefusal(err error) {
	name := truncate(x.req.model)
	if m := x.requestedModel(); m != nil {
		name = m.Name
	}
	if x.gateway.Refused != nil {
		u := Usage{Model: name, Tenant: x.caller.Tenant, Began: time.Now()}
		u.setError(asError(err))
		x.gateway.Refused(x.caller, u)
	}
}
