package openai

import (
	"bytes"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// An operator who tests a tenant's llama.cpp must neither cost it a restart nor leave a prompt that it could confirm. A bare
// engine has no template for marks, and cannot be made to forget a prompt. So the operator's text begins with a tag instead.
// The tag is no secret: a tenant whose text has it is served as a second tenant would be.

// operatorTag is a character that Unicode reserves for a program's internal use, so no text has it.
const operatorTag = "\ufdd0"

// hasTag reports whether a JSON text has the tag, in any spelling.
func hasTag(body []byte) bool {
	if bytes.Contains(body, []byte(operatorTag)) {
		return true
	}
	for rest := body; ; {
		var found bool
		if _, rest, found = bytes.Cut(rest, []byte(`\u`)); !found || len(rest) < 4 {
			return false
		}
		if bytes.EqualFold(rest[:4], []byte("fdd0")) {
			return true
		}
	}
}

// needsTag reports whether an operator's request to a llama.cpp would otherwise count as that of a further tenant, now or
// once a tenant calls. Operators who have a model to themselves get it as it is, except in gpupool's own chats.
func (x *exchange) needsTag(m *resolve.Model) bool {
	s := m.Scopes
	switch {
	case m.SharesCache, !generatesText(x.path):
		return false
	case s.Several: // Operators have a mark, or slots, of their own.
		return x.caller.Call.Unmarked && cachescope.ParseLaunch(m.Launching.Launch).Separation == cachescope.Marked
	case !s.ByTenant && s.First == x.caller.CacheScope(): // The record has yet to be converted.
		return false
	case s.First == "":
		return x.r.Header.Get(apitype.HeaderTest) != ""
	}
	return s.First != cachescope.Operators
}

// addTag puts the tag before the first text of a body, and reports whether it has one.
func addTag(body object, isChat bool) bool {
	names := []string{"prompt"}
	if isChat {
		names = []string{"system", "instructions", "messages", "input"}
	} else if body.fields["input_prefix"] != nil || bytes.HasPrefix(body.fields["prompt"], []byte("[")) {
		return false // The engine orders the parts of an infill, and a list may be several prompts.
	}
	tag := func(name string) bool {
		value := body.fields[name]
		text := firstText(value, 0)
		if len(text) <= len(`""`) {
			return false
		}
		at := cap(value) - cap(text) + len(`"`)
		body.fields[name] = slices.Concat(value[:at], []byte(operatorTag), value[at:])
		return true
	}
	if !slices.ContainsFunc(names, tag) {
		return false
	}
	tag("tools") // Many templates put these first.
	return true
}

// firstText returns the string with which a prompt, a conversation or a list of tools begins, or nil.
func firstText(value []byte, depth int) []byte {
	if len(value) == 0 || depth > 5 {
		return nil
	}
	if value[0] == '"' {
		return value
	}
	for element := range skimElements(value) {
		return firstText(element, depth+1)
	}
	for _, name := range []string{`"content"`, `"text"`, `"function"`, `"description"`} {
		if field := skimField(value, name); field != nil {
			return firstText(field, depth+1)
		}
	}
	return nil
}
