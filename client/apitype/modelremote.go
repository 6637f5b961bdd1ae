package apitype

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
)

// AllTenants opens a model to every tenant if it is in ModelSpec.Tenants.
const AllTenants = "*"

// IsRemote reports whether a server elsewhere answers for the model.
func (s ModelSpec) IsRemote() bool { return s.URL != "" }

// NeedsEngine reports whether the model runs here, in engines of its own or in those of its base.
func (s ModelSpec) NeedsEngine() bool { return !s.IsSelector() && !s.IsRemote() }

// HasEngines reports whether the model has engines of its own.
func (s ModelSpec) HasEngines() bool { return s.Base == "" && s.NeedsEngine() }

// HasEngines reports whether the model has engines of its own.
func (m Model) HasEngines() bool { return m.Base == "" && !m.IsSelector() && !m.Remote }

// IsOpen reports whether every tenant may use the model. A remote one must say so.
func (s ModelSpec) IsOpen() bool {
	return len(s.Tenants) == 0 && !s.IsRemote() || slices.Contains(s.Tenants, AllTenants)
}

// IsFor reports whether the model's own list admits a tenant.
func (s ModelSpec) IsFor(tenant string) bool { return s.IsOpen() || slices.Contains(s.Tenants, tenant) }

// BaseURL returns a remote's URL as OpenAI's SDKs take it, without a trailing slash. One without a path gets /v1. No error
// quotes the URL, because a key may have been put there.
func (s ModelSpec) BaseURL() (*url.URL, error) {
	u, err := url.Parse(s.URL)
	switch {
	case err != nil || u.Hostname() == "" || u.Scheme != "https" && u.Scheme != "http":
		return nil, errors.New("expected a URL such as https://HOST/v1: give the base URL that OpenAI's SDK would take")
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return nil, errors.New("expected a URL without a user, a query or a fragment: store a key with gpupool secrets set, and name it with --secret")
	}
	u.Path, u.RawPath, u.ForceQuery = cmp.Or(strings.TrimRight(u.Path, "/"), "/v1"), "", false
	for _, route := range []string{"/chat/completions", "/completions", "/messages", "/responses", "/embeddings", "/models"} {
		if strings.HasSuffix(u.Path, route) {
			return nil, fmt.Errorf("expected a base URL, got that of a route: remove %s from its end", route)
		}
	}
	return u, nil
}

func (s ModelSpec) checkRemote() error {
	others := s.fieldsOtherThan("name", "aliases", "tenants", "unlisted", "url", "upstream_name", "secrets", "kind", "context_length",
		"first_token", "next_token", "stall_timeout", "strip_params", "default_params", "set_params", "presets")
	switch _, badURL := s.BaseURL(); {
	case len(s.Command) > 0 || s.Source+s.Base+s.Adapter != "":
		return errors.New("a remote model has a URL in place of a command, a source or an adapter: give one of them; " +
			"gpupool models add replaces a model of one form by another")
	case len(others) > 0:
		return fmt.Errorf("a remote model has no engine here, so leave out %s", strings.Join(others, ", "))
	case badURL != nil:
		return work.Invalidf("%s", badURL).In("url")
	case len(s.Secrets) > 1:
		return fmt.Errorf("expected one secret with the remote's key, got %d: name one", len(s.Secrets))
	case len(s.Tenants) == 0:
		return work.Invalidf("a remote model must say whose prompts may leave, and who shares its bill: " +
			"give --for with their tenants (tenants: in the file), or '*' for all").In("tenants")
	}
	_, badTimeout := s.Timeouts()
	_, _, badSLO := s.Objectives()
	return cmp.Or(s.checkEngine(), s.checkParams(), badTimeout, badSLO)
}

// The values of ModelRequest.WentOut.
const (
	OutRequested = "requested" // The client named the remote, or its selector prefers it.
	OutCold      = "cold"      // A better target was not awake.
	OutFull      = "full"      // It was awake, but busy or slow.
	OutFailing   = "failing"
)

// RemoteUsage counts the requests that remote models have answered for one reason.
type RemoteUsage struct {
	Requests int64 `json:"requests"`
	Prompt   int64 `json:"prompt_tokens"`
	Answer   int64 `json:"completion_tokens"`
}

// Plus returns the sum of both counts.
func (u RemoteUsage) Plus(x RemoteUsage) RemoteUsage {
	return RemoteUsage{u.Requests + x.Requests, u.Prompt + x.Prompt, u.Answer + x.Answer}
}

// RemoteReason is what went out for one reason.
type RemoteReason struct {
	RemoteUsage
	Why string `json:"why" example:"while a better model was full"`
}

// ExplainWentOut lists the reasons for which requests went out.
func ExplainWentOut(wentOut map[string]RemoteUsage) (all []RemoteReason) {
	for _, reason := range []struct{ code, text string }{
		{OutRequested, "as their clients or selectors asked"},
		{OutCold, "while a better model was not awake"},
		{OutFull, "while a better model was full"},
		{OutFailing, "while a better model was failing"},
	} {
		if u := wentOut[reason.code]; u.Requests > 0 {
			all = append(all, RemoteReason{u, reason.text})
		}
	}
	return all
}
