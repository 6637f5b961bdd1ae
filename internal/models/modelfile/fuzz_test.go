package modelfile

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
)

// fuzzHeader parses mutations of the start of a file, followed by 16 KiB of zeros.
func fuzzHeader(f *testing.F, seed string, parse func(*io.SectionReader) (map[string]tensor, error)) {
	f.Helper()
	data, err := os.ReadFile(seed)
	must(f, err)
	f.Add(bytes.TrimRight(data, "\x00"))
	base, err := Read(modelfiletest.Write(f, f.TempDir(), modelfiletest.Tiny()), "", nil)
	must(f, err)
	f.Fuzz(func(t *testing.T, header []byte) {
		file := append(bytes.Clone(header), make([]byte, 16<<10)...)
		tensors, err := parse(io.NewSectionReader(bytes.NewReader(file), 0, int64(len(file))))
		if err != nil {
			return
		}
		for name, tensor := range tensors {
			if tensor.bytes < 0 || tensor.bytes > int64(len(file)) {
				t.Errorf("tensor %q has %d bytes in a file of %d", name, tensor.bytes, len(file))
			}
		}
		if info, _ := (lora{tensors: tensors, allLayers: true}).describe(AdapterInfo{}, "file", base); info.Rank < 0 {
			t.Errorf("got the rank %d", info.Rank)
		}
	})
}

func FuzzSafetensors(f *testing.F) {
	dir := modelfiletest.WriteAdapter(f, f.TempDir(), modelfiletest.Tiny(), 2)
	fuzzHeader(f, filepath.Join(dir, "adapter_model.safetensors"), parseSafetensors)
}

func FuzzGGUF(f *testing.F) {
	path := modelfiletest.WriteGGUFAdapter(f, filepath.Join(f.TempDir(), "a.gguf"), modelfiletest.Tiny(), 2)
	fuzzHeader(f, path, func(r *io.SectionReader) (map[string]tensor, error) {
		h, err := parseGGUF(r)
		return h.tensors, err
	})
}

func FuzzConfig(f *testing.F) {
	f.Add(`{"n_layer": 12, "n_embd": 768, "n_head": 12, "n_positions": 1024, "rope_scaling": {"factor": 1e300}}`)
	f.Fuzz(func(t *testing.T, text string) {
		var o object
		if json.Unmarshal([]byte(text), &o) != nil {
			return
		}
		c := newConfig(o)
		if kv := c.kvCache().Bytes(KVSetup{HybridKVManager: true}, c.contextTokens()); kv < 0 || c.contextTokens() < 0 || c.contextTokens() > maxDimension {
			t.Errorf("got %d bytes a token and %d tokens", kv, c.contextTokens())
		}
	})
}
