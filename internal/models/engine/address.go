package engine

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
)

// Address edits the fields of a request body so that the engine answers with exactly that adapter, or with the bare
// base model if adapter is nil. served is the engine's own name of the base model, and lora is what the engine was
// started with. If that is zero, the engine has only the adapters in its owner's command, and the body's own choice
// among them is left alone.
func (k Kind) Address(fields map[string]json.RawMessage, served string, adapter *Loaded, lora LoRA) {
	if served != "" {
		fields["model"] = jsonString(served)
	}
	if adapter == nil && lora.IsZero() {
		return
	}
	for _, name := range []string{"lora", "lora_path", "lora_id"} {
		delete(fields, name)
	}
	if served == "" { // the client's value might name an adapter
		delete(fields, "model")
	}
	if k.address != nil {
		k.address(fields, served, adapter)
	} else if adapter != nil { // An adapter is a model of its own, and an unknown model is refused.
		fields["model"] = jsonString(cmp.Or(adapter.ID, adapter.Name))
	}
}

// SelectsAdapter reports whether Address works for the API at a path. Where it does not, as with llama.cpp's embeddings
// or SGLang's /v1/responses, the base model would answer, so a request for an adapter must be refused.
func (k Kind) SelectsAdapter(path string) bool {
	return k.Adapters && (k.adapterPaths == nil || slices.Contains(k.adapterPaths, strings.TrimSuffix(path, "/")))
}

func jsonString(s string) json.RawMessage {
	b, _ := json.Marshal(s) // a string always encodes
	return b
}
