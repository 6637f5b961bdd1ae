package modelfile

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// lora is the weights of an adapter. For each adapted module, whose weight has the shape
// [outputs, inputs], it holds A of shape [rank, inputs] and B of shape [outputs, rank].
type lora struct {
	tensors    map[string]tensor
	transposed bool // the base model stores [inputs, outputs], as GPT-2 does
	allLayers  bool // the adapter claims to cover every layer
}

// module identifies a module within the stack of layers. What precedes the layer number is left out,
// because checkpoints and adapters of one model use different prefixes.
type module struct {
	layer int
	name  string // such as "self_attn.q_proj"
}

var (
	// loraTensor captures the module's path and the letter, from PATH.lora_A.weight (PEFT) or PATH.weight.lora_a
	// (GGUF).
	loraTensor = lazyregexp.New(`^(.*?)(?:\.weight)?\.lora_(?:embedding_)?([AaBb])(?:\.weight)?$`)
	// layerPath captures 3 and self_attn.q_proj from model.layers.3.self_attn.q_proj.
	layerPath = lazyregexp.New(`^.*?\.(\d{1,6})\.(.+)$`)
)

func parseModule(path string) (module, bool) {
	part := layerPath().FindStringSubmatch(path)
	if part == nil {
		return module{}, false
	}
	layer, _ := strconv.Atoi(part[1]) // digits
	return module{layer, part[2]}, true
}

// describe completes info with the rank, and checks the weights in file against base.
func (l lora) describe(info AdapterInfo, file string, base Info) (AdapterInfo, error) {
	shapes, rank, err := l.adaptedShapes()
	if err != nil {
		return AdapterInfo{}, fmt.Errorf("%s: %w; export the adapter again", file, err)
	}
	if err := l.checkFit(shapes, base); err != nil {
		return AdapterInfo{}, wrongBase(file, base, err)
	}
	info.Rank = max(info.Rank, rank)
	return info, nil
}

// adaptedShapes returns the shape that the adapter expects of each module's weight, and its largest rank.
func (l lora) adaptedShapes() (shapes map[string][]int64, rank int, err error) {
	pairs := map[string][2][]int64{} // the shapes of A and B, by module path
	for name, t := range l.tensors {
		if part := loraTensor().FindStringSubmatch(name); part != nil && len(t.shape) >= 2 {
			pair := pairs[part[1]]
			pair[strings.Index("ab", strings.ToLower(part[2]))] = t.shape // A goes to index 0, and B to 1.
			pairs[part[1]] = pair
		}
	}
	if len(pairs) == 0 {
		return nil, 0, fmt.Errorf("expected LoRA tensors, got none among %d", len(l.tensors))
	}
	shapes = map[string][]int64{}
	for _, path := range slices.Sorted(maps.Keys(pairs)) {
		a, b := pairs[path][0], pairs[path][1]
		_, inLayer := parseModule(path)
		// Embeddings and experts are laid out differently by each format, so their shapes are not compared.
		plain := inLayer && len(a) == 2 && len(b) == 2 && !strings.Contains(path, "experts")
		if a == nil || b == nil || plain && a[0] != b[1] {
			return nil, 0, fmt.Errorf("expected A and B of one rank for %s, got the shapes %v and %v", path, a, b)
		}
		if plain {
			shapes[path] = []int64{b[0], a[1]}
		}
		if !strings.Contains(path, "experts") {
			rank = max(rank, int(min(b[len(b)-1], maxDimension)))
		}
	}
	return shapes, rank, nil
}

// checkFit checks that base has each adapted module in the expected shape, and that the numbers of layers agree. Shapes
// are not compared for a quantized base, whose weights may be packed.
func (l lora) checkFit(shapes map[string][]int64, base Info) error {
	if base.tensors["tok_embeddings.weight"].shape != nil { // Mistral's own format has other names than PEFT.
		base.tensors = nil
	}
	weights := moduleWeights(base)
	var top module // the adapted module in the highest layer
	var topShape []int64
	for _, path := range slices.Sorted(maps.Keys(shapes)) {
		m, _ := parseModule(path)
		shape := shapes[path]
		if l.transposed {
			shape = []int64{shape[1], shape[0]}
		}
		candidates, found := weights[m]
		switch {
		case base.tensors == nil: // There is nothing to compare with.
		case !found && m.layer >= base.Layers && base.Layers > 0: // This is reported below, as too many layers.
		case !found:
			return fmt.Errorf("the base model (%s) has no %s in layer %d", base.Architecture, m.name, m.layer)
		case !base.Quantized && !containsShape(candidates, shape):
			return fmt.Errorf("expected the shape %v for %s in layer %d, got %v",
				slices.MaxFunc(candidates, slices.Compare), m.name, m.layer, shape)
		}
		// Track the highest adapted layer. Skip a module that the base has beyond base.Layers: it belongs to another
		// stack, such as a vision tower that is deeper than the language model.
		if m.layer >= top.layer && (!found || m.layer < base.Layers) {
			top, topShape = m, shape
		}
	}
	tooMany := base.Layers > 0 && top.layer >= base.Layers
	// An adapter for all layers may end early only if the base's last layer has no such module, as in a hybrid model.
	tooFew := l.allLayers && top.layer < base.Layers-1 && containsShape(weights[module{base.Layers - 1, top.name}], topShape)
	if tooMany || tooFew {
		return fmt.Errorf("expected %d layers, got %d", base.Layers, top.layer+1)
	}
	return nil
}

// moduleWeights lists the shapes of a model's tensors by module. A multimodal model has several stacks
// of layers, so one module may have several weights.
func moduleWeights(base Info) map[module][][]int64 {
	weights := map[module][][]int64{}
	for name, t := range base.tensors {
		path := name[:max(strings.LastIndex(name, "."), 0)] // without a suffix such as .weight
		if m, ok := parseModule(path); ok && len(t.shape) >= 2 {
			weights[m] = append(weights[m], t.shape)
		}
	}
	return weights
}

func containsShape(shapes [][]int64, shape []int64) bool {
	return slices.ContainsFunc(shapes, func(s []int64) bool { return slices.Equal(s, shape) })
}
