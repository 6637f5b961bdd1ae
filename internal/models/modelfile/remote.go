package modelfile

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/hub"
)

// ReadOrAsk is Read for a model that need not be downloaded. It then asks the hub for the sizes of its files, and
// for its configuration or its GGUF header.
func ReadOrAsk(ctx context.Context, source, revision string, env []string) (Info, error) {
	info, err := Read(source, revision, env)
	if !errors.Is(err, ErrNotLocal) {
		return info, err
	}
	id, quantization, _ := strings.Cut(source, ":")
	repo, err := hub.Find(ctx, id, env)
	if err != nil {
		return info, err
	}
	sizes := map[string]int64{}
	for _, f := range repo.Files {
		sizes[f.Name] = f.Size
	}
	names, gguf, err := Needed(id, slices.Sorted(maps.Keys(sizes)), quantization)
	if err != nil {
		return info, err
	}
	head, err := repo.Head(ctx, cmp.Or(gguf, "config.json"), 32<<20) // A GGUF header holds the tokenizer.
	if err != nil {
		return info, err
	}
	var total int64
	if gguf != "" {
		var h ggufHeader
		h, err = parseGGUF(io.NewSectionReader(bytes.NewReader(head), 0, sizes[gguf]))
		info = h.info(gguf)
	} else {
		var config object
		err = json.Unmarshal(head, &config)
		info = Describe(config)
		total = -2 * repo.Stats.Parameters["F32"] // They are loaded in 16 bits.
	}
	for _, name := range names {
		total += sizes[name]
	}
	info.WeightsMiB = toMiB(total)
	return info, err
}
