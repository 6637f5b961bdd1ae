package modelfile

import (
	"cmp"
	"fmt"
	"maps"
)

// readGGUFModel reads a GGUF file, and the other files of its set if it is split.
func readGGUFModel(path string) (Info, error) {
	paths, err := numberedShards(path)
	if err != nil {
		return Info{}, err
	}
	h, err := parseFile(paths[0], parseGGUF)
	if err != nil {
		return Info{}, err
	}
	if h.metadata.text("general.type") == "adapter" {
		return Info{}, fmt.Errorf("%s: expected a model, got a LoRA adapter; add it with --base and --adapter", path)
	}
	if n := h.metadata.firstPositiveInt("split.count"); n > int64(len(paths)) {
		return Info{}, fmt.Errorf("%s: missing shard: expected %d files named NAME-00001-of-%05d.gguf and so on, got %d",
			path, n, n, len(paths))
	}
	nameBytes := 0 // the running total of tensor name lengths, which checkTensors limits
	for _, shard := range paths[1:] {
		more, err := parseFile(shard, parseGGUF)
		if err != nil {
			return Info{}, err
		}
		maps.Copy(h.tensors, more.tensors)
		h.dataBytes += more.dataBytes
		if err := checkTensors(shard, h.tensors, more.tensors, &nameBytes); err != nil {
			return Info{}, err
		}
	}
	if len(h.tensors) == 0 || h.architecture() == "" {
		return Info{}, fmt.Errorf("%s: expected a model, got a GGUF file without tensors or architecture", path)
	}
	info := h.info(paths[0])
	info.addProjector() // A multimodal model has its projector in a separate file.
	return info, nil
}

func (h ggufHeader) info(path string) Info {
	return Info{
		Path:          path,
		Format:        GGUF,
		Architecture:  h.architecture(),
		WeightsMiB:    toMiB(h.dataBytes),
		ContextTokens: int(h.count("context_length")),
		Layers:        int(h.count("block_count")),
		KV:            h.kvCache(),
		tensors:       h.tensors,
		Task:          h.task(),
		LacksPooling:  h.task() == Embed && h.count("pooling_type") == 0,
		Experts:       h.count("expert_count"),
		ActiveExperts: h.count("expert_used_count"),
	}
}

// task infers the model's task from its pooling type (llama_pooling_type in llama.h), and from the classifier tensor
// that convert_hf_to_gguf.py gives a reranker.
func (h ggufHeader) task() Task {
	const poolingLast, poolingRank = 3, 4
	switch pooling := h.count("pooling_type"); {
	case pooling == poolingRank || h.tensors["cls.output.weight"].shape != nil || h.tensors["cls.weight"].shape != nil:
		return Rerank
	case pooling == poolingLast:
		return EmbedLast
	case pooling > 0 || h.kvCache().None():
		return Embed
	}
	return Generate
}

func (h ggufHeader) architecture() string { return h.metadata.text("general.architecture") }

// count returns an integer setting of the model's architecture, such as llama.block_count for the key block_count. It
// returns 0 if the setting is missing.
func (h ggufHeader) count(key string) int64 {
	return h.metadata.firstPositiveInt(h.architecture() + "." + key)
}

// layerSetting returns a setting that may be given for each layer.
// listed is true if the value comes from such a list, and false if it applies to the whole model.
func (h ggufHeader) layerSetting(key string, layer int64) (value int64, listed bool) {
	if list := h.perLayer[h.architecture()+"."+key]; layer < int64(len(list)) {
		return list[layer], true
	}
	return h.count(key), false
}

// kvCache describes what each layer caches.
//
// It follows llama.cpp's llama_model::load_hparams, which hard-codes for some architectures how often a layer has
// full attention. For other architectures the sliding window is ignored, unless the file states a pattern.
func (h ggufHeader) kvCache() (cache KVCache) {
	heads := h.count("attention.head_count")
	arch := h.architecture()
	switch {
	case h.metadata[arch+".attention.causal"] == false: // An encoder caches nothing. A missing key is nil, not false.
		return cache
	case heads == 0 || h.count("block_count") == 0:
		return KVCache{Unknown: "no layers or attention heads"}
	}
	defaultPeriods := map[string]int64{"gemma2": 2, "gemma3": 6, "gemma3n": 5, "cohere2": 4, "gpt-oss": 2, "exaone4": 4, "olmo2": 4}
	headDim := h.count("embedding_length") / heads
	// In a hybrid model, one layer in each interval has attention, and the others are recurrent.
	interval := max(h.count("full_attention_interval"), 1)
	keyDim := cmp.Or(h.count("attention.key_length"), headDim)
	valueDim := cmp.Or(h.count("attention.value_length"), headDim)
	recurrentBytes, _ := product(h.count("ssm.inner_size"), h.count("ssm.state_size"), 4) // float32 elements
	// The last shared_kv_layers layers reuse the cache of earlier ones, so they add nothing.
	for i := range min(h.count("block_count")-h.count("attention.shared_kv_layers"), maxLayers) {
		kvHeads, perLayer := h.layerSetting("attention.head_count_kv", i)
		l := cacheLayer{heads: cmp.Or(kvHeads, heads), width: keyDim + valueDim}
		// The pattern is either a list with a flag for each layer, or a period n: every nth layer has full attention,
		// and the others have a sliding window.
		pattern, listed := h.layerSetting("attention.sliding_window_pattern", i)
		sliding := pattern != 0
		if !listed {
			pattern = cmp.Or(pattern, defaultPeriods[arch], 1)
			sliding = (i+1)%pattern != 0
		}
		switch {
		case perLayer && kvHeads == 0, (i+1)%interval != 0: // A recurrent layer has a fixed state instead of attention.
			l = cacheLayer{stateBytes: recurrentBytes}
		case h.count("attention.key_length_mla") > 0: // In multi-head latent attention, the values are a view of the keys.
			l.width = keyDim
		case sliding:
			l.window = h.count("attention.sliding_window")
			l.width = cmp.Or(h.count("attention.key_length_swa"), keyDim) + cmp.Or(h.count("attention.value_length_swa"), valueDim)
		}
		cache.add(l)
	}
	return cache
}
