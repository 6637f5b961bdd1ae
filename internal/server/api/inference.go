package api

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/openai"
)

// inferenceOp is the operation ID of inference requests. Because of their volume, the audit log records only the
// rejected ones.
const inferenceOp = "ask-model"

// inference checks the caller's permission, and hands a request to the gateway.
func (s *modelAPI) inference(serve func(*openai.Gateway, http.ResponseWriter, *http.Request, openai.Caller)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		c := callerFrom(r.Context())
		auditRecordOf(r.Context()).operation = inferenceOp
		// The rule requires the tenant role. An inference key has a lower role, but is exempt: it exists to call models.
		if err := ruleOf(inferenceOp).permits(c, true /* writes */); err != nil && c.Role != work.RoleInference {
			writeError(w, err)
			return
		}
		if wrapped, ok := w.(*modelErrorWriter); ok { // Unwrap it, so that an engine's own errors are not rewritten.
			w = wrapped.ResponseWriter
		}
		from := s.gatewayCaller(c)
		from.IsInvalid = func() bool { return (c.tokenHash != "" || c.TaskToken != "") && !s.stillValid(c) }
		if c.tokenHash != "" && c.ID != adminID {
			from.IsRevoked = func() bool { return !s.Loop.Auth().Tokens.Has(c.ID) }
		}
		from.RequestID = w.Header().Get(requestIDHeader)
		serve(s.Models.Gateway, w, r, from)
	}
}

// gatewayCaller converts c for the model gateway, adding its tenant's fair-share weight and its API key's limits.
func (s *modelAPI) gatewayCaller(c caller) openai.Caller {
	authState := s.Loop.Auth()
	out := openai.Caller{
		Tenant:    cmp.Or(c.Tenant, c.DefaultTenant, DefaultTenant),
		AllModels: c.seesAllTenants(),
		Key:       c.ID,
		KeyName:   c.Name,
	}
	out.Weight = authState.Tenants[out.Tenant].Weight
	out.TenantCreated = authState.Tenants[out.Tenant].Created
	if c.Role == work.RoleInference {
		t, valid := authState.Tokens.Get(c.ID)
		out.Models = t.Models
		out.RequestsPerMinute = t.RequestsPerMinute
		out.TokensPerMinute = t.TokensPerMinute
		out.Allowance, out.Spent = t.Allowance, t.Spent
		if !valid { // The key has just been revoked. Deny all models by allowing only an impossible name.
			out.Models = []string{"\x00"}
		}
	}
	return out
}

// modelAPIKey returns a token that a client of the model API sent in another way than as a bearer token:
// in Anthropic's header, or as the password of basic authentication, as Stable Diffusion's clients do.
func modelAPIKey(r *http.Request) string {
	if !apitype.OfModels(r.URL.Path) { // The path is outside the model API.
		return ""
	}
	if r.Header.Get("Authorization") == "" {
		return r.Header.Get("X-Api-Key")
	}
	_, password, _ := r.BasicAuth()
	return password
}

// adaptModelRequest strips headers and query parameters that SDKs send to the model API, and that the server's
// middleware would mishandle.
func adaptModelRequest(r *http.Request) {
	if apitype.AsksModel(r.URL.Path) { // This is an inference request.
		r.Header.Del("Accept-Encoding") // Compression would hold back a stream.
	} else if r.Method == http.MethodGet && strings.Count(r.URL.EscapedPath(), "/") <= 3 {
		// SDKs add parameters such as limit and beta to /v1/models and /v1/models/NAME, which take none.
		r.URL.RawQuery = ""
	}
}

// modelErrorWriter rewrites the server's RFC 9457 error responses, adding the fields that OpenAI's and Anthropic's SDKs
// read.
type modelErrorWriter struct {
	http.ResponseWriter
	r         *http.Request
	isProblem bool
}

// WriteHeader implements http.ResponseWriter.
func (m *modelErrorWriter) WriteHeader(status int) {
	m.isProblem = m.Header().Get("Content-Type") == "application/problem+json"
	if m.isProblem {
		m.Header().Del("Content-Length")
	}
	m.ResponseWriter.WriteHeader(status)
}

func (m *modelErrorWriter) Write(b []byte) (int, error) {
	if !m.isProblem {
		return m.ResponseWriter.Write(b)
	}
	var p apitype.Problem
	if json.Unmarshal(b, &p) != nil {
		return m.ResponseWriter.Write(b)
	}
	return len(b), json.NewEncoder(m.ResponseWriter).Encode(openai.ProblemFor(m.r, p))
}

// Unwrap lets http.ResponseController reach the connection.
func (m *modelErrorWriter) Unwrap() http.ResponseWriter { return m.ResponseWriter }
