package modelfile

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// maxLayers is far above any real model, and keeps a damaged configuration from costing time.
const maxLayers = 1 << 10

// KVCache describes what a model's layers cache for each request. For an encoder, Layers is empty.
type KVCache struct {
	// Unknown names a feature of the model that is not understood, or is "". If it is set, computed sizes are at best
	// upper bounds, and 0 if no bound is known.
	Unknown string

	Layers map[cacheLayer]int64 // how many there are of each kind
}

// cacheLayer is a kind of layer: attention over all tokens or over a window, or a recurrent state.
type cacheLayer struct {
	heads, width int64 // KV heads, and elements per head and token
	window       int64 // tokens; 0 means all
	stateBytes   int64 // of linear attention, Mamba or cross-attention, whatever the request's length
	snapshots    int64 // further states that vLLM keeps for its prefix cache (MambaSpec.max_memory_usage_bytes)
}

// MarshalText lets a layer be a key in JSON.
func (l cacheLayer) MarshalText() ([]byte, error) {
	return fmt.Append(nil, l.heads, l.width, l.window, l.stateBytes, l.snapshots), nil
}

// UnmarshalText reverses MarshalText.
func (l *cacheLayer) UnmarshalText(text []byte) error {
	_, err := fmt.Sscan(string(text), &l.heads, &l.width, &l.window, &l.stateBytes, &l.snapshots)
	return err
}

// add counts one more layer. It ignores a layer that caches nothing, or whose size is implausibly large.
func (c *KVCache) add(l cacheLayer) {
	_, plausible := product(l.heads, l.width, maxLayers<<10) // The last factor is headroom for later multiplications.
	cachesNothing := l.heads*l.width == 0 && l.stateBytes == 0
	if !plausible || cachesNothing {
		return
	}
	if c.Layers == nil {
		c.Layers = map[cacheLayer]int64{}
	}
	c.Layers[l]++
}

// None reports whether the model is known to need no KV cache.
func (c KVCache) None() bool { return c.Unknown == "" && len(c.Layers) == 0 }

// KVSetup is how an engine keeps its KV cache. The zero value is 16 bits on one GPU, with no overhead.
type KVSetup struct {
	Bits            float64 // of an element
	TensorParallel  int
	InFlightTokens  int  // tokens that a window keeps beyond its length, because they are being computed
	FullWindows     bool // layers with a window keep all tokens too
	HybridKVManager bool // vLLM's hybrid KV cache manager
}

// Bytes is the KV cache that one request of the given length needs, summed over the GPUs of a replica. A GPU holds at
// least one KV head, so latent attention and models with few heads are replicated.
func (c KVCache) Bytes(s KVSetup, tokens int) int64 {
	ranks := int64(max(s.TensorParallel, 1))
	padding := c.padding(s)
	sum := 0.0
	for l, count := range c.Layers { // map order is irrelevant: a sum
		kept := int64(tokens) // how many tokens the layer caches
		state := l.stateBytes
		if l.window > 0 && !s.FullWindows {
			kept = min(kept, l.window+int64(s.InFlightTokens))
		}
		if s.HybridKVManager { // Add 15 % for rounding up to pages of hundreds of tokens.
			state = state * (1 + l.snapshots) * 23 / 20
		}
		heads := (l.heads + ranks - 1) / ranks * ranks // rounded up to a multiple of the GPUs
		perToken := float64(heads) * float64(l.width) * cmp.Or(s.Bits, 16) / 8
		sum += float64(count) * cmp.Or(padding[l.group()], 1) * (float64(kept)*perToken + float64(state))
	}
	return int64(min(sum, maxFileBytes))
}

// StateBlockBytes is about the size of one block of vLLM's cache, summed over the GPUs, or 0 for a model without
// recurrent layers. A block has a page for each layer of a group (see padding), and a page holds one state.
func (c KVCache) StateBlockBytes() int64 {
	state, groupSize := int64(0), int64(maxLayers)
	for l, count := range c.Layers { // map order is irrelevant: a maximum and a minimum
		state, groupSize = max(state, l.stateBytes), min(groupSize, count)
	}
	return state * groupSize * 21 / 20 // Pages are rounded up.
}

// group returns the key under which padding counts a layer: its window and state size, whatever its heads.
func (l cacheLayer) group() cacheLayer { return cacheLayer{window: l.window, stateBytes: l.stateBytes} }

// padding is the factor by which vLLM pads each kind of layers, to make groups of equal size
// (_get_kv_cache_groups_uniform_page_size in vllm/v1/core/kv_cache_utils.py).
//
// The group size is the smallest count of any kind, or the largest if that is less than 1.5 times as much. Each count
// is rounded up to a multiple of it. For example, with 10 full and 52 sliding-window layers, the 52 are padded to 60.
func (c KVCache) padding(s KVSetup) map[cacheLayer]float64 {
	if !s.HybridKVManager || s.FullWindows || len(c.Layers) < 2 {
		return nil
	}
	counts := map[cacheLayer]int64{}
	for l, count := range c.Layers { // map order is irrelevant: a sum
		counts[l.group()] += count
	}
	sizes := slices.Sorted(maps.Values(counts))
	groupSize := sizes[0]
	if largest := sizes[len(sizes)-1]; 2*largest < 3*groupSize {
		groupSize = largest
	}
	factors := map[cacheLayer]float64{}
	for group, count := range counts { // map order is irrelevant: the iterations are independent
		factors[group] = float64((count+groupSize-1)/groupSize*groupSize) / float64(count)
	}
	return factors
}
