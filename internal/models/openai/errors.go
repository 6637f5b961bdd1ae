package openai

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Error is an error of the model API. It is encoded in the dialect that the client called: OpenAI's API, OpenAI's
// Responses API, or Anthropic's.
type Error struct {
	Status     int
	Param      string
	Code       string
	Message    string
	RetryAfter time.Duration // when a retry may succeed; 0 if waiting does not help

	fromEngine  bool
	mayBeBilled bool   // by a remote, so no other remote gets the request
	wasRemoved  bool   // the model, after it had accepted the request
	cause       string // see logCause
}

func (e *Error) Error() string { return e.Message }

const (
	typeServer        = "server_error"
	codeContextLength = "context_length_exceeded"
)

// Type returns the error's type in the API of a request.
func (e *Error) Type(r *http.Request) string { return e.typeIn(dialectOf(r)) }

func (e *Error) typeIn(d dialect) string {
	switch {
	case e.Status == http.StatusUnauthorized:
		return "authentication_error"
	case e.Status == http.StatusForbidden:
		return "permission_error"
	case e.Status == http.StatusTooManyRequests:
		return "rate_limit_error"
	case e.Status == http.StatusNotFound && d == anthropic:
		return "not_found_error"
	case e.Status == http.StatusRequestEntityTooLarge && d == anthropic:
		return "request_too_large"
	case e.Status < http.StatusInternalServerError:
		return "invalid_request_error"
	case d != anthropic:
		return typeServer
	case e.Status == http.StatusServiceUnavailable:
		return "overloaded_error"
	}
	return "api_error"
}

// isServerFault reports whether the error is a failure or a lack of capacity, rather than the client's mistake or a
// fault of the host that has its media.
func (e *Error) isServerFault() bool {
	return e.wasRemoved || e.Status >= http.StatusInternalServerError && e.Code != codeMediaHost ||
		e.Status == http.StatusTooManyRequests && (e.Code != codeAllowance || e.fromEngine)
}

// label names the error in usage records.
func (e *Error) label() string { return cmp.Or(e.Code, e.typeIn(openAI)) }

// IsAnthropic reports whether a request is to Anthropic's API, whose errors have "type": "error".
func IsAnthropic(r *http.Request) bool { return dialectOf(r) == anthropic }

// details is the "error" object, which has the same shape in both APIs. Anthropic's clients ignore param and code.
func (e *Error) details(d dialect) []byte {
	nullable := func(s string) []byte {
		if s == "" {
			return []byte("null")
		}
		return jsonString(s)
	}
	return fmt.Appendf(nil, `{"message":%s,"type":"%s","param":%s,"code":%s}`, jsonString(e.Message), e.typeIn(d),
		nullable(e.Param), nullable(e.Code))
}

func (e *Error) body(d dialect) []byte {
	if d == anthropic {
		return fmt.Appendf(nil, `{"type":"error","error":%s}`, e.details(d))
	}
	return fmt.Appendf(nil, `{"error":%s}`, e.details(d))
}

// event is the error within a stream. Anthropic's SDKs raise for an event named error, and OpenAI's for
// data that has an "error" field. The Responses API documents the details at the top level.
func (e *Error) event(d dialect) []byte {
	switch d {
	case anthropic:
		return fmt.Appendf(nil, "event: error\ndata: %s\n\n", e.body(d))
	case openAIResponses:
		return fmt.Appendf(nil, "event: error\n"+`data: {"type":"error","code":%s,"message":%s,"param":null,"error":%s}`+"\n\n",
			jsonString(e.label()), jsonString(e.Message), e.details(d))
	default:
		return fmt.Appendf(nil, "data: %s\n\n", e.body(d))
	}
}

func writeError(w http.ResponseWriter, r *http.Request, e *Error) {
	body := append(e.body(dialectOf(r)), '\n')
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	if e.RetryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int((e.RetryAfter+time.Second-1)/time.Second)))
	}
	LimitSDKRetries(w.Header())
	w.WriteHeader(e.Status)
	_, _ = w.Write(body) // The client may have left.
}

func invalid(format string, args ...any) *Error {
	return &Error{Status: http.StatusBadRequest, Message: fmt.Sprintf(format, args...)}
}

func asError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	if e, ok := errors.AsType[*work.Error](err); ok {
		return Refusal(e.Code, e.Msg, e.Retry)
	}
	return Refusal(work.CodeUnavailable, err.Error(), time.Second)
}

// Refusal translates one of the pool's reason codes to the status and code that SDKs know.
func Refusal(code work.Code, text string, retryAfter time.Duration) *Error {
	e := &Error{Status: http.StatusServiceUnavailable, Code: string(code), Message: text, RetryAfter: retryAfter}
	switch code {
	case work.CodeInvalid, work.CodeImpossible, work.CodeConflict:
		e.Status = http.StatusBadRequest
	case work.CodeNotFound:
		e.Status = http.StatusNotFound
	case work.CodeUnauthed:
		e.Status, e.Code = http.StatusUnauthorized, "invalid_api_key"
	case work.CodeForbidden, work.CodeLimit:
		e.Status = http.StatusForbidden
	case work.CodeQueueFull, work.CodeRate:
		e.Status = http.StatusTooManyRequests
		e.Code = "rate_limit_exceeded"
		e.RetryAfter = max(retryAfter, time.Second)
	}
	return e
}

// parseEngineError reads an engine's error, which is in OpenAI's form, in FastAPI's, or plain text.
func parseEngineError(status int, body []byte) *Error {
	outer, _ := parseObject(body) // A body that is not JSON becomes the message.
	inner, err := parseObject(outer.fields["error"])
	if err != nil {
		inner = outer
	}
	message := cmp.Or(inner.text("message"), outer.text("error"), outer.text("detail"),
		string(bytes.TrimSpace(body)), http.StatusText(status))
	e := &Error{Status: status, Message: message, Param: inner.text("param"), Code: inner.text("code"), fromEngine: true}
	errorText := strings.ToLower(inner.text("type") + " " + message)
	if isFullContext(errorText) {
		// llama.cpp's shared context overflowed; this request itself may be short.
		return e
	}
	if isContextOverflow(errorText) {
		e.Code = codeContextLength
		e.Param = cmp.Or(e.Param, "messages")
	}
	return e
}

// isContextOverflow reports whether an engine's error, in lower case, says that a request is too long.
func isContextOverflow(text string) bool {
	has := func(words string) bool { return strings.Contains(text, words) }
	switch {
	case has("maximum context length"), has("longer than the maximum model length"): // vLLM
		return true
	case has("exceeds the max_model_len"), has("greater than max_model_len"): // vLLM, for Responses and for max_tokens
		return true
	case has("prompt is too long"): // Anthropic
		return true
	case has("max_completion_tokens is too large"): // SGLang, if they exceed the context
		return true
	case has("longer than the model's context length"), has("exceeds the maximum allowed length"): // SGLang
		return true
	}
	return has("context") && has("exceed") && !has("deadline") // "context deadline exceeded" is a timeout.
}

// completeEngineError adds to an engine's JSON error what OpenAI's clients depend on:
//   - An "error" object. Without it, the JavaScript SDK drops the message.
//   - The code context_length_exceeded, for a context overflow. It tells agents to shorten their context.
func completeEngineError(body []byte, e *Error, d dialect) []byte {
	o, err := parseObject(body)
	isObject := bytes.HasPrefix(o.fields["error"], []byte("{"))
	switch {
	case err != nil || d == anthropic:
		return body
	case o.fields["error"] == nil:
		o.fields["error"] = e.details(d)
	case isObject && e.Code == codeContextLength:
		o.setPath("error.code", jsonString(e.Code))
		o.setPath("error.param", jsonString(e.Param))
	default:
		return body
	}
	return o.encode()
}

// truncate shortens a client's text for an error message.
func truncate(s string) string {
	const limit = 64
	if len(s) > limit {
		return strings.ToValidUTF8(s[:limit], "") + "…"
	}
	return s
}

// ProblemFor adds the fields that OpenAI's and Anthropic's SDKs read to one of the server's own errors.
func ProblemFor(r *http.Request, p apitype.Problem) any {
	e := Refusal(work.Code(p.Code), p.Detail, 0)
	p.OpenAI = &apitype.OpenAIError{Message: e.Message, Type: e.Type(r), Code: &e.Code}
	if !IsAnthropic(r) {
		return p
	}
	return struct {
		Type string `json:"type"`
		apitype.Problem
	}{"error", p}
}
