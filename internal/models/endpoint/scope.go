package endpoint

import (
	"errors"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// A scope is a set of callers who share a prefix cache. llama.cpp has a cache in RAM for all its callers, so it runs with
// that only until a second scope calls. The model then gets a new launch, whose engines separate their slots instead.
// Likewise, an embedder or a reranker on SGLang then gets one without a prefix cache.

// CacheSalt is the field of a request that selects its part of the prefix cache.
const CacheSalt = "cache_salt"

// separateSuffix ends the launch of engines that separate their slots. An adopted engine reports nothing but its launch.
const separateSuffix = "-separate"

// uncachedSuffix ends the launch of engines without a prefix cache.
const uncachedSuffix = "-uncached"

// Scopes records who has called a model. The JSON keys are persisted.
type Scopes struct {
	First   string `json:"first,omitempty"`   // the one scope that has used its cache in RAM, or "" if there is no such scope
	Several bool   `json:"several,omitempty"` // others have called too
}

// Includes reports whether a call from a scope changes nothing.
func (s Scopes) Includes(scope string) bool { return s.Several || s.First == scope }

// DecidesCacheSalt reports whether the model's definition sets or strips the salt, and so shares a cache on purpose.
func (m *Model) DecidesCacheSalt() bool {
	_, isSet := m.SetParams[CacheSalt]
	return isSet || slices.Contains(m.StripParams, CacheSalt)
}

// SeparateSlots changes the launch to one without the cache in RAM, which the variable noRAMCache turns off.
func (m *Model) SeparateSlots(noRAMCache string) {
	m.Env = append(slices.Clip(m.Env), noRAMCache)
	m.Launch += separateSuffix
}

// DropPrefixCache changes the launch to one without a prefix cache, which the flag turns off.
func (m *Model) DropPrefixCache(flag string) {
	m.Command = append(slices.Clip(m.Command), flag)
	m.Launch += uncachedSuffix
}

func separatesSlots(launch string) bool { return strings.HasSuffix(launch, separateSuffix) }

// errOtherScope has a request queued again, because its engine holds another scope's prompts.
var errOtherScope = errors.New("the engine's cache is another scope's")

// mustAvoid reports whether an engine from before the model's second scope must not get the request.
func (t *Ticket) mustAvoid(s *engineSlot) bool {
	m := t.e.models[t.arrival.Model]
	if m == nil || !m.SeparatesScopes || t.Scope == "" || t.Scope == m.Scopes.First {
		return false
	}
	kind, _ := engine.Find(s.Kind) // An unknown kind does not start.
	if m.CachesPooling && kind.Isolation.NoPrefixCache != "" {
		return !strings.HasSuffix(s.Launch, uncachedSuffix)
	}
	return kind.Isolation.NoRAMCache != "" && !separatesSlots(s.Launch)
}

// mustAvoidAny reports whether the request must avoid any of its model's engines.
func (t *Ticket) mustAvoidAny() bool {
	if m := t.e.models[t.arrival.Model]; m == nil || !m.SeparatesScopes {
		return false
	}
	for _, l := range t.e.workers { // map order is irrelevant: any will do
		for name, s := range l.slots { // map order is irrelevant: any will do
			if event.ModelOf(name) == t.arrival.Model && t.mustAvoid(s) {
				return true
			}
		}
	}
	return false
}

// Instances returns Engine.Instance of all engines.
func (e *Endpoint) Instances() (all []string) {
	e.runInLoopAndWait(func() {
		for _, l := range e.workers { // map order is irrelevant: a set
			for _, s := range l.slots { // map order is irrelevant: a set
				all = append(all, s.instance)
			}
		}
	})
	return all
}
