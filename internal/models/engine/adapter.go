package engine

import "context"

// Adapter is a LoRA adapter of a base model.
type Adapter struct {
	Name string `json:"name"`
	Path string `json:"path"`
}

// LoRA is what an engine must know at start to serve adapters. The zero value means none.
type LoRA struct {
	Slots int `json:"slots,omitempty"` // adapters in one batch
	Rank  int `json:"rank,omitempty"`  // the highest among the adapters

	// All lists every adapter of the base model, for engines that can only load them at start.
	All []Adapter `json:"all,omitempty"`
}

// IsZero reports whether no adapters are to be served.
func (l LoRA) IsZero() bool { return l.Slots == 0 && l.Rank == 0 && len(l.All) == 0 }

// LoadedAdapter is an adapter that an engine has loaded, or has failed to load.
type LoadedAdapter struct {
	Adapter
	ID      string `json:"id,omitempty"`  // what selects it in a request to the engine
	Failure string `json:"why,omitempty"` // why loading failed; "" on success
}

// adapterAPI is the path prefix of the routes for adapters, which are otherwise the same in vLLM and SGLang.
type adapterAPI string

func (prefix adapterAPI) load(ctx context.Context, c *Client, a LoadedAdapter) (string, error) {
	return a.ID, c.post(ctx, string(prefix)+"load_lora_adapter", map[string]string{"lora_name": a.ID, "lora_path": a.Path}, nil)
}

func (prefix adapterAPI) unload(ctx context.Context, c *Client, id string) error {
	return c.post(ctx, string(prefix)+"unload_lora_adapter", map[string]string{"lora_name": id}, nil)
}
