package engine

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
)

// SetTarget edits the fields of a request body so that the engine answers with the given adapter, or with the bare base
// model if adapter is nil. servedName is the engine's own name for the base model. lora is what the engine was started
// with. If lora is zero, the engine has only the adapters in the user's command, and the request's choice among them is
// left alone.
func (k Kind) SetTarget(fields map[string]json.RawMessage, servedName string, adapter *LoadedAdapter, lora LoRA) {
	if servedName != "" {
		fields["model"] = jsonString(servedName)
	}
	if adapter == nil && lora.IsZero() {
		return
	}
	for _, name := range []string{"lora", "lora_path", "lora_id"} {
		delete(fields, name)
	}
	if servedName == "" { // the client's value might name an adapter
		delete(fields, "model")
	}
	if k.setTarget != nil {
		k.setTarget(fields, servedName, adapter)
	} else if adapter != nil { // By default the model name selects the adapter; the engine rejects unknown names.
		fields["model"] = jsonString(cmp.Or(adapter.ID, adapter.Name))
	}
}

// SelectsAdapter reports whether SetTarget works for the API at a path. Where it does not, as with llama.cpp's
// embeddings or SGLang's /v1/responses, the base model would answer, so a request for an adapter must be refused.
func (k Kind) SelectsAdapter(path string) bool {
	return k.SupportsLoRA && (k.adapterPaths == nil || slices.Contains(k.adapterPaths, strings.TrimSuffix(path, "/")))
}

func jsonString(s string) json.RawMessage {
	b, _ := json.Marshal(s) // a string always encodes
	return b
}
