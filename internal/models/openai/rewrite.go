package openai

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// payload is a body that can be sent more than once.
type payload struct {
	size int64
	open func() io.Reader
}

func payloadOf(b []byte) payload {
	return payload{size: int64(len(b)), open: func() io.Reader { return bytes.NewReader(b) }}
}

// preset returns the parameter overrides for the requested model name or alias, taken from the body or else from the
// URL path.
func (q *request) preset(m *resolve.Model, modelInPath string) map[string]any {
	if q.model == m.Name || slices.Contains(m.Aliases, q.model) {
		return m.Presets[q.model]
	}
	return m.Presets[modelInPath]
}

// checkPresets rejects a body in which the model's parameter overrides cannot be enforced. Such a body could bypass
// them, because engines accept more than strict JSON: NaN, UTF-16, and forms. parseErr is the error from parsing the
// body as JSON, if any.
func (x *exchange) checkPresets(parseErr error) error {
	q, m := &x.req, x.model
	if q.json.fields != nil || q.upload == nil && len(q.raw) == 0 { // The body is a JSON object, or there is none.
		return nil
	}
	paths := slices.Concat(m.StripParams, slices.Sorted(maps.Keys(m.SetParams)), slices.Sorted(maps.Keys(q.preset(m, x.modelInPath))))
	for _, path := range paths {
		name, _, _ := strings.Cut(path, ".")
		switch {
		case parseErr != nil:
			return invalid("model %s sets or strips %s, so its requests must be valid JSON: %s", m.Name, path, parseErr)
		case q.upload.fields == nil || generatesText(x.path): // It is not a form, or the route expects JSON.
			return invalid("model %s sets or strips %s, so expected a JSON object in UTF-8 as the body", m.Name, path)
		case q.upload.fields[name]:
			return invalid("model %s sets or strips %s, which cannot be done in a form: leave that field out", m.Name, path)
		}
	}
	return nil
}

// applyPresets changes a JSON body as the model's definition says, in llama-swap's order: strip, set, and
// then the preset. Its defaults come after the strip.
func (q *request) applyPresets(m *resolve.Model, modelInPath string) {
	if q.json.fields == nil {
		return
	}
	// set sets the field at a dotted path, or deletes it if value is nil. The model field cannot be overridden.
	set := func(path string, value json.RawMessage) {
		if name, _, _ := strings.Cut(path, "."); name != "model" {
			// Delete other spellings of the field, such as "Temperature", because engines written in Go ignore case.
			maps.DeleteFunc(q.json.fields, func(other string, _ json.RawMessage) bool {
				return other != name && strings.EqualFold(other, name)
			})
			q.json.setPath(path, value)
		}
	}
	for _, path := range m.StripParams {
		set(path, nil)
	}
	for _, path := range missingDefaults(q.json, m.DefaultParams) {
		value, _ := json.Marshal(m.DefaultParams[path]) // Model definitions are stored as JSON.
		set(path, value)
	}
	for _, params := range []map[string]any{m.SetParams, q.preset(m, modelInPath)} {
		for _, path := range slices.Sorted(maps.Keys(params)) {
			value, _ := json.Marshal(params[path]) // Model definitions are stored as JSON.
			set(path, value)
		}
	}
	q.stream = string(q.json.fields["stream"]) == "true"
}

// rewrite returns the body for an engine, in which the model and its adapter are selected.
func (x *exchange) rewrite(e endpoint.Engine, list *listing) (payload, error) {
	kind, err := engine.Find(e.Kind)
	if err != nil {
		return payload{}, err
	}
	q := &x.req
	if e.Adapter != nil && responseID(x.path) == "" && !kind.SelectsAdapter(x.path) {
		return payload{}, invalid("model %s is a LoRA adapter, and %s would answer %s with the base model: use /v1/chat/completions or /v1/completions",
			x.model.Name, e.Kind, truncate(x.path))
	}

	// Change a copy, because the request may be retried on another engine that needs other changes.
	body := object{fields: map[string]json.RawMessage{}, order: q.json.order}
	maps.Copy(body.fields, q.json.fields)
	kind.SetTarget(body.fields, x.upstreamName(e, list), e.Adapter, e.LoRA)
	if x.rename = newRenamer(body.text("model"), q.model); x.selection != nil || list.remote != nil {
		x.rename.target = jsonString(cmp.Or(q.model, x.modelInPath))
	}
	if q.json.fields != nil {
		if list.remote != nil {
			x.addressRemote(body, list.remote)
		} else {
			x.isolate(body, kind.Isolation)
		}
		if x.slot != nil {
			body.fields["id_slot"] = json.RawMessage(strconv.Itoa(*x.slot))
		}
		if x.slotRequest.DeclinesReuse {
			body.fields["cache_prompt"] = json.RawMessage("false")
		}
		if kind.Isolation.NoRAMCache != "" {
			x.addMark(body, e)
		}
		if n := x.limit(); n > 0 {
			body.fields[x.limitField()] = json.RawMessage(strconv.Itoa(n))
		}
		x.hideUsage = !list.dialect.StreamsTimings && x.requestUsage(body)
		if q.spool != nil { // The rest of a large body is on disk.
			return x.withMedia(q.spool.joined(body.encode()))
		}
		return x.withMedia(body.payload())
	}

	// The body is not a JSON object. The most that can be rewritten is the model field of a multipart form. That is
	// enough to select an adapter if the form has a model field, has no other field that could select one, and the
	// engine needs nothing but the name.
	formSelectsAdapter := q.upload != nil && q.upload.modelFieldOffset != 0 &&
		!q.upload.hasLoRA &&
		len(body.fields) == 1 && body.text("model") != ""
	hasBody := len(q.raw) > 0 || q.upload != nil
	if e.LoRA.Slots > 0 && hasBody && !formSelectsAdapter {
		return payload{}, invalid("model %s has LoRA adapters or is one, so the body must be a JSON object in which the adapter can be selected",
			x.model.Name)
	}
	if q.upload != nil {
		return q.upload.payload(body.text("model")), nil
	}
	return payloadOf(q.raw), nil
}

// upstreamName is the name by which the engine knows the model; "" leaves the request as it is.
// list.names is the engine's answer to GET /v1/models, in which its base model comes first.
func (x *exchange) upstreamName(e endpoint.Engine, list *listing) string {
	requested, hasAdapters := x.req.model, e.LoRA.Slots > 0
	switch {
	case requested == "" && !hasAdapters:
		return ""
	case e.UpstreamName != "" && e.Adapter == nil:
		return e.UpstreamName
	case len(list.names) == 0: // The engine lists no models.
		return requested
	case !slices.Contains(list.names, requested): // The engine knows the model by another name.
		return list.names[0]
	case !hasAdapters || e.Adapter == nil && slices.Contains(x.model.Aliases, requested):
		return requested // The engine's own command may have loaded an adapter of that name.
	}
	return list.names[0]
}

// requestUsage changes the body of a streamed completion so that the engine reports its token counts. It returns true
// if it did so: the client has then not asked for the counts, and they must be hidden from it.
func (x *exchange) requestUsage(body object) bool {
	if !x.req.stream || !strings.HasSuffix(x.path, "/completions") || slices.Contains(x.model.StripParams, "stream_options") {
		return false
	}
	options, _ := parseObject(body.fields["stream_options"]) // Without any it is empty.
	if string(options.fields["include_usage"]) == "true" {
		return false
	}
	body.setPath("stream_options.include_usage", json.RawMessage("true"))
	return true
}

// renamer restores the requested name in the model field of a response. The engine's own name may be a
// path on the server or the secret name of an adapter. Generated text is never touched, because its
// quotes are escaped.
type renamer struct {
	from, to [][]byte

	// target replaces any name, and is JSON. A selector's client cannot know who has answered, and a provider answers for an
	// alias with the name of a snapshot.
	target []byte
}

func newRenamer(upstream, requested string) (r renamer) {
	if upstream == requested || upstream == "" || requested == "" {
		return r
	}
	for _, field := range []string{`"model":`, `"model": `} {
		r.from = append(r.from, append([]byte(field), jsonString(upstream)...))
		r.to = append(r.to, append([]byte(field), jsonString(requested)...))
	}
	return r
}

// apply renames up to n occurrences, or all if n is negative.
func (r renamer) apply(b []byte, n int) []byte {
	for i, from := range r.from {
		if bytes.Contains(b, from) {
			return bytes.Replace(b, from, r.to[i], n)
		}
	}
	return b
}

// document renames a whole response.
func (r renamer) document(b []byte) []byte {
	if r.target == nil {
		return r.apply(b, 1)
	}
	return r.appendRenamed(nil, b)
}

// appendRenamed appends an event's data line or a document to out, with its first occurrence renamed. Unlike apply, it
// needs no copy of b.
func (r renamer) appendRenamed(out, b []byte) []byte {
	if r.target != nil {
		if named, ok := appendWithModel(out, b, r.target); ok {
			return named
		}
	}
	for i, from := range r.from {
		if before, after, found := bytes.Cut(b, from); found {
			return append(append(append(out, before...), r.to[i]...), after...)
		}
	}
	return append(out, b...)
}

// appendWithModel is appendRenamed for any name. It follows the structure of the JSON, since a tool's arguments may have a
// model field too. It reports false if b has no place for the name.
func appendWithModel(out, b, name []byte) (_ []byte, ok bool) {
	top := bytes.TrimSpace(bytes.TrimPrefix(b, []byte("data:")))
	offsetOf := func(part []byte) int { return cap(b) - cap(part) }
	old := skimField(top, `"model"`)
	for _, parent := range []string{`"message"`, `"response"`} { // in the events of Anthropic's API and of /v1/responses
		if old == nil {
			old = skimField(skimField(top, parent), `"model"`)
		}
	}
	switch {
	case old != nil:
		at := offsetOf(old)
		return append(append(append(out, b[:at]...), name...), b[at+len(old):]...), true
	case skimField(top, `"choices"`) != nil:
		at := offsetOf(top) + len("{")
		return fmt.Appendf(out, `%s"model":%s,%s`, b[:at], name, b[at:]), true
	}
	return out, false
}

// partialMatch is the length of the longest suffix of b that more bytes could complete to a model field.
func (r renamer) partialMatch(b []byte) (longest int) {
	for _, from := range r.from {
		for n := min(len(from)-1, len(b)); n > longest; n-- {
			if bytes.HasSuffix(b, from[:n]) {
				longest = n
			}
		}
	}
	return longest
}
