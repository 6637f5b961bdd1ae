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

// inferenceOp is the operation of an inference request. There are too many for the audit log, which records
// only the refused ones.
const inferenceOp = "ask-model"

// inference checks the caller's permission, and hands a request to the gateway.
func (s *modelAPI) inference(serve func(*openai.Gateway, http.ResponseWriter, *http.Request, openai.Caller)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		c := callerFrom(r.Context())
		recorderOf(r.Context()).operation = inferenceOp
		if err := ruleOf(inferenceOp).permits(c, true); err != nil && c.Role != work.RoleInference {
			writeError(w, err)
			return
		}
		if wrapped, ok := w.(*modelErrors); ok { // An engine's own problem documents pass unchanged.
			w = wrapped.ResponseWriter
		}
		serve(s.cfg.Models.Gateway, w, r, s.gatewayCaller(c))
	}
}

// gatewayCaller is a caller with its tenant's weight and its key's limits.
func (s *modelAPI) gatewayCaller(c caller) openai.Caller {
	known := s.loop.Auth()
	from := openai.Caller{Tenant: cmp.Or(c.Tenant, c.DefaultTenant, FirstTenant), All: c.seesAll(), Key: c.ID, KeyName: c.Name}
	from.Weight = known.Tenants[from.Tenant].Weight
	if c.Role == work.RoleInference {
		t, valid := known.Tokens[c.ID]
		from.Models = t.Models
		from.RequestsPerMinute = t.RequestsPerMinute
		from.TokensPerMinute = t.TokensPerMinute
		if !valid { // It was revoked a moment ago. No model has this name.
			from.Models = []string{"\x00"}
		}
	}
	return from
}

// modelAPIKey returns a token that a client of the model API sent in another way than as a bearer token:
// in Anthropic's header, or as the password of basic authentication, as Stable Diffusion's clients do.
func modelAPIKey(r *http.Request) string {
	if !apitype.OfModels(r.URL.Path) {
		return ""
	}
	if r.Header.Get("Authorization") == "" {
		return r.Header.Get("X-Api-Key")
	}
	_, password, _ := r.BasicAuth()
	return password
}

// adaptModelRequest removes from a request to the model API what the rest of the server would act on.
func adaptModelRequest(r *http.Request) {
	if apitype.AsksModel(r.URL.Path) {
		r.Header.Del("Accept-Encoding") // Compression would hold back a stream.
	} else if r.Method == http.MethodGet && strings.Count(r.URL.EscapedPath(), "/") <= 3 {
		// SDKs add parameters such as limit and beta to /v1/models and /v1/models/NAME, which take none.
		r.URL.RawQuery = ""
	}
}

// modelErrors adds to the server's problem documents the fields that OpenAI's and Anthropic's SDKs read.
type modelErrors struct {
	http.ResponseWriter
	r       *http.Request
	problem bool
}

// WriteHeader is http.ResponseWriter's.
func (m *modelErrors) WriteHeader(status int) {
	m.problem = m.Header().Get("Content-Type") == "application/problem+json"
	if m.problem {
		m.Header().Del("Content-Length")
	}
	m.ResponseWriter.WriteHeader(status)
}

func (m *modelErrors) Write(b []byte) (int, error) {
	if !m.problem {
		return m.ResponseWriter.Write(b)
	}
	var p struct {
		Type string `json:"type,omitempty"`
		apitype.Problem
	}
	if json.Unmarshal(b, &p) != nil {
		return m.ResponseWriter.Write(b)
	}
	e := openai.Refusal(work.Code(p.Code), p.Detail, 0)
	p.OpenAI = &apitype.OpenAIError{Message: e.Message, Type: e.Type(m.r), Code: &e.Code}
	if openai.IsAnthropic(m.r) {
		p.Type = "error"
	}
	return len(b), json.NewEncoder(m.ResponseWriter).Encode(p)
}

// Unwrap lets http.ResponseController reach the connection.
func (m *modelErrors) Unwrap() http.ResponseWriter { return m.ResponseWriter }
