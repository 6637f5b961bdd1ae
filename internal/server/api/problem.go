package api

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/openai"
)

// codeInternal is the error code of a server failure.
const codeInternal work.Code = "internal"

// retryAfter is the Retry-After of a 503 response.
const retryAfter = time.Second

// statusOf maps an error code to an HTTP status.
func statusOf(c work.Code) int {
	switch c {
	case work.CodeInvalid, work.CodeImpossible:
		return http.StatusUnprocessableEntity
	case work.CodeNotFound:
		return http.StatusNotFound
	case work.CodeConflict, work.CodeStale:
		return http.StatusConflict
	case work.CodeForbidden, work.CodeLimit:
		return http.StatusForbidden
	case work.CodeUnauthed:
		return http.StatusUnauthorized
	case work.CodeQueueFull, work.CodeRate:
		return http.StatusTooManyRequests
	case work.CodeUnavailable:
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

// codeOf maps an HTTP status to an error code, for errors that huma or net/http generate.
func codeOf(status int) work.Code {
	for _, c := range []work.Code{work.CodeNotFound, work.CodeUnavailable, work.CodeUnauthed, work.CodeForbidden, work.CodeRate} {
		if statusOf(c) == status {
			return c
		}
	}
	if status >= 500 {
		return codeInternal
	}
	return work.CodeInvalid
}

// hasCode reports whether err is a work.Error with one of the codes.
func hasCode(err error, codes ...work.Code) bool {
	apiErr, ok := errors.AsType[*work.Error](err)
	return ok && slices.Contains(codes, apiErr.Code)
}

// problem returns the RFC 9457 problem details for an error code.
func problem(c work.Code, detail string) *apitype.Problem {
	status := statusOf(c)
	return &apitype.Problem{Title: http.StatusText(status), Status: status, Code: string(c), Detail: elide(detail, maxDetailBytes)}
}

// A refusal may quote its request, but must stay short.
const (
	maxDetailBytes = 16 << 10
	maxFaults      = 20
	maxFaultBytes  = 1 << 10
)

// elide leaves out the middle of a long message, whose ends say what is wrong and what to do.
func elide(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit/2]+"…"+text[len(text)-limit/2:], "")
}

// problemOf converts an operation's error into its response.
func (s *server) problemOf(ctx context.Context, err error) error {
	p, isProblem := errors.AsType[*apitype.Problem](err)
	apiErr, isAPIErr := errors.AsType[*work.Error](err)
	switch {
	case isProblem && p.Status == http.StatusConflict && !isAPIErr: // It is from apitype.Expected.
		p.Detail = elide(p.Detail, maxDetailBytes)
	case isAPIErr:
		p = toProblem(apiErr)
	case ctx.Err() != nil: // The client has disconnected or timed out.
		p = problem(work.CodeUnavailable, "the request was aborted: "+ctx.Err().Error())
	default:
		s.Log.Error("an operation failed", "err", err)
		p = problem(codeInternal, "internal server error; see the server's log")
	}
	if p.Status == http.StatusUnprocessableEntity { // 422 is reserved for schema violations, and this request passed validation.
		p.Status = http.StatusConflict
		p.Title = http.StatusText(http.StatusConflict)
	}
	auditRecordOf(ctx).code = p.Code
	if p.Status == http.StatusServiceUnavailable {
		p.Retry = ceilSeconds(retryAfter)
	}
	if p.Retry > 0 {
		h := http.Header{"Retry-After": {strconv.Itoa(p.Retry)}}
		openai.LimitSDKRetries(h)
		return huma.ErrorWithHeaders(p, h)
	}
	return p
}

// toProblem converts a work.Error. CodeQueueFull without a retry delay means that the request can never fit in the
// queue, so it is not reported as 429, which would invite a retry.
func toProblem(e *work.Error) *apitype.Problem {
	p := problem(e.Code, e.Msg)
	p.Field = e.Field
	p.Retry = ceilSeconds(e.Retry)
	if e.Code == work.CodeQueueFull && e.Retry <= 0 {
		p.Status = http.StatusUnprocessableEntity
		p.Title = http.StatusText(p.Status)
	}
	return p
}

// ceilSeconds rounds up, because a client that retries early would be rejected again.
func ceilSeconds(d time.Duration) int { return int((d + time.Second - 1) / time.Second) }

// humaProblem converts huma's validation errors to our problem type. It omits the values, which may be secrets.
func humaProblem(_ huma.Context, _ string, v any) (any, error) {
	m, ok := v.(*huma.ErrorModel)
	if !ok {
		return v, nil
	}
	p := &apitype.Problem{Title: http.StatusText(m.Status), Status: m.Status, Code: string(codeOf(m.Status)), Detail: m.Detail}
	var details []string
	for _, e := range m.Errors[:min(len(m.Errors), maxFaults)] {
		where := elide(e.Location, maxFaultBytes)
		message := strings.Replace(elide(e.Message, maxFaultBytes), "expected string to be ", "expected ", 1)
		p.Errors = append(p.Errors, apitype.Fault{Where: where, Message: message})
		details = append(details, strings.TrimSpace(where+" "+message))
	}
	if len(details) > 0 {
		p.Detail = "invalid request: " + strings.Join(details[:min(len(details), 3)], "; ")
	}
	const mostCollected = 100 // huma's maxValidateErrors
	switch more := strconv.Itoa(len(m.Errors) - 3); {
	case len(m.Errors) >= mostCollected:
		p.Detail += "; and at least " + more + " more"
	case len(details) > 3:
		p.Detail += "; and " + more + " more"
	}
	return p, nil
}

// writeError writes an error response from outside a huma operation.
func writeError(w http.ResponseWriter, err error) {
	if apiErr, ok := errors.AsType[*work.Error](err); ok {
		writeProblem(w, toProblem(apiErr))
		return
	}
	writeProblem(w, problem(codeInternal, "internal server error; see the server's log"))
}

// writeProblem writes problem details from outside a huma operation.
func writeProblem(w http.ResponseWriter, p *apitype.Problem) {
	if p.Retry > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(p.Retry))
		openai.LimitSDKRetries(w.Header())
	}
	if p.Status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="gpupool"`)
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(p) // The client may have disconnected.
}
