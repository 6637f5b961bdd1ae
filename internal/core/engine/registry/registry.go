// Package registry stores API tokens and the definitions of served models. They are journaled, so that all servers that
// share a journal agree on them. Neither affects scheduling, and no cost depends on the size of the cluster.
package registry

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
)

type (
	// TokenSet creates or replaces a token.
	TokenSet struct {
		Token work.Token `json:"token"`
	}
	// TokenRemoved revokes a token.
	TokenRemoved struct {
		ID     string `json:"id"`
		Tenant string `json:"tenant,omitempty"`
	}
	// TokenSpent replaces what a key has used of its allowance.
	TokenSpent struct {
		ID    string        `json:"id"`
		Spent work.Spending `json:"spent"`
	}
	// ModelDefinitionSet creates or replaces a model definition, or removes it if Model is empty.
	ModelDefinitionSet struct {
		Name  string          `json:"name"`
		Model json.RawMessage `json:"model,omitempty"` // only the model gateway interprets it
	}
)

// Kind names the fact (state change) in the journal and in the event stream.
func (TokenSet) Kind() string           { return "token.set" }
func (TokenRemoved) Kind() string       { return "token.removed" } // see TokenSet.Kind
func (TokenSpent) Kind() string         { return "token.spent" }   // see TokenSet.Kind
func (ModelDefinitionSet) Kind() string { return "served.set" }    // see TokenSet.Kind

// The registry is bounded because all of it is written to every snapshot.
const (
	MaxTokens               = 100_000
	maxModelDefinitions     = 10_000
	maxModelDefinitionBytes = 1 << 20 // with its revisions and their scripts
)

// Registry holds the tokens by ID and the model definitions by name.
type Registry struct {
	tokens           map[string]work.Token
	modelDefinitions map[string]json.RawMessage
	sortedModels     []ModelDefinitionSet // caches ModelDefinitions; nil after a change
}

// New returns an empty registry.
func New() *Registry {
	return &Registry{tokens: map[string]work.Token{}, modelDefinitions: map[string]json.RawMessage{}}
}

// Apply applies one of this package's facts.
func (r *Registry) Apply(f any) {
	switch f := f.(type) {
	case TokenSet:
		r.tokens[f.Token.ID] = f.Token
	case TokenRemoved:
		delete(r.tokens, f.ID)
	case TokenSpent:
		if t, known := r.tokens[f.ID]; known {
			t.Spent = f.Spent
			r.tokens[f.ID] = t
		}
	case ModelDefinitionSet:
		r.sortedModels = nil
		r.modelDefinitions[f.Name] = f.Model
		if len(f.Model) == 0 {
			delete(r.modelDefinitions, f.Name)
		}
	}
}

// SetLegacyTokens replaces a tenant's legacy tokens, which older releases stored as bare hashes. They are the
// only tokens without a creation time.
func (r *Registry) SetLegacyTokens(tenant string, hashes []string) {
	maps.DeleteFunc(r.tokens, func(_ string, t work.Token) bool { return t.Tenant == tenant && t.Created == 0 })
	for _, h := range hashes {
		id := work.LegacyTokenID(h)
		r.tokens[id] = work.Token{ID: id, Role: work.RoleTenant, Tenant: tenant, Hash: h}
	}
}

// ValidateToken returns an error if t cannot be stored.
func (r *Registry) ValidateToken(t work.Token, tenantExists bool) error {
	if err := t.Validate(); err != nil {
		return err
	}
	old, known := r.tokens[t.ID]
	switch {
	case t.Tenant != "" && !tenantExists:
		return work.NotFoundf("tenant %q not found: create it first", t.Tenant)
	case known && (old.Role != t.Role || old.Tenant != t.Tenant || old.ReadOnly != t.ReadOnly):
		return work.Conflictf("token %s already exists with different permissions: revoke it and create a new one", t.ID)
	case !known && len(r.tokens) >= MaxTokens:
		return work.Conflictf("the limit of %d tokens is reached: revoke some", MaxTokens)
	}
	return nil
}

// ValidateModelDefinition reports whether f is valid and would change anything.
func (r *Registry) ValidateModelDefinition(f ModelDefinitionSet) (changes bool, err error) {
	old, known := r.modelDefinitions[f.Name]
	switch {
	case len(f.Model) == 0 && !known:
		return false, work.NotFoundf("model %q not found", f.Name)
	case f.Name == "" || strings.ContainsFunc(f.Name, func(r rune) bool { return r < ' ' || r == 0x7f }):
		return false, work.Invalidf("invalid model name %q: expected a name without control characters", f.Name)
	case len(f.Model) > 0 && !json.Valid(f.Model) || len(f.Model) > maxModelDefinitionBytes:
		return false, work.Invalidf("invalid model %s: expected JSON of at most %d bytes, got %d",
			f.Name, maxModelDefinitionBytes, len(f.Model))
	case !known && len(r.modelDefinitions) >= maxModelDefinitions:
		return false, work.Conflictf("the limit of %d models is reached: remove some", maxModelDefinitions)
	}
	return string(old) != string(f.Model), nil
}

// Token returns a token by its ID.
func (r *Registry) Token(id string) (work.Token, bool) {
	t, known := r.tokens[id]
	return t, known
}

// Tokens lists all tokens, oldest first.
func (r *Registry) Tokens() []work.Token {
	return slices.SortedFunc(maps.Values(r.tokens), work.Token.CompareAge)
}

// TokenCounts counts the tokens of each tenant.
func (r *Registry) TokenCounts() map[string]int {
	counts := map[string]int{}
	for _, t := range r.tokens { // map order is irrelevant: it only counts
		counts[t.Tenant]++
	}
	return counts
}

// ModelDefinitions lists the model definitions by name. The caller must not modify them.
func (r *Registry) ModelDefinitions() []ModelDefinitionSet {
	if r.sortedModels == nil {
		r.sortedModels = make([]ModelDefinitionSet, 0, len(r.modelDefinitions))
		for _, name := range slices.Sorted(maps.Keys(r.modelDefinitions)) {
			r.sortedModels = append(r.sortedModels, ModelDefinitionSet{name, r.modelDefinitions[name]})
		}
	}
	return r.sortedModels
}

// Contents is the registry's part of a snapshot.
type Contents struct {
	Tokens           []work.Token               `json:"tokens,omitempty"`
	ModelDefinitions map[string]json.RawMessage `json:"served,omitempty"`
}

// Snapshot returns the contents, which are valid until the next Apply.
func (r *Registry) Snapshot() Contents { return Contents{r.Tokens(), r.modelDefinitions} }

// Restore adds the contents of a snapshot.
func (r *Registry) Restore(c Contents) {
	for _, t := range c.Tokens {
		r.tokens[t.ID] = t
	}
	maps.Copy(r.modelDefinitions, c.ModelDefinitions)
	r.sortedModels = nil
}
