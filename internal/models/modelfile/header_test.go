package modelfile

import (
	"bytes"
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// littleEndian encodes numbers, and strings with their length in front, as both GGUF and safetensors do.
func littleEndian(t *testing.T, values ...any) string {
	var b bytes.Buffer
	for _, v := range values {
		if s, ok := v.(string); ok {
			v = append(binary.LittleEndian.AppendUint64(nil, uint64(len(s))), s...)
		}
		must(t, binary.Write(&b, binary.LittleEndian, v))
	}
	return b.String()
}

func TestDamagedHeaders(t *testing.T) {
	gguf := func(tensors, keys uint64, rest ...any) string {
		return "GGUF" + littleEndian(t, uint32(3), tensors, keys) + littleEndian(t, rest...)
	}
	dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	for _, c := range []struct{ file, content, want string }{
		{"m.gguf", "GGUF" + littleEndian(t, uint32(1)), "expected GGUF version 2 or 3, got 1"},
		{"m.gguf", gguf(1<<40, 0), "expected at most 524288 tensors"},
		{"m.gguf", gguf(0, 1, "key", uint32(99)), "a known type of value"},
		{"m.gguf", gguf(0, 1, "key", uint32(ggufArray), uint32(99), uint64(1)), "a known type of array"},
		{"m.gguf", gguf(1, 0, "t", uint32(2), uint64(1<<40), uint64(1<<40)), "impossible shape"},
		{"m.gguf", gguf(0, 1, "split.count", uint32(4), uint32(2)), "expected 2 files"},
		{"m.gguf", gguf(0, 1, "general.type", uint32(ggufString), "adapter"), "got a LoRA adapter"},
		{"m.gguf", gguf(0, 0), "without tensors"},
		{"m-00001-of-00000.gguf", "", "shards, got 0"},
		{"m.safetensors", littleEndian(t, uint64(100)), "expected at least 108 bytes"},
		{"m.safetensors", littleEndian(t, `{}`), "no tensor data"},
		{"m.safetensors", littleEndian(t, `{"t": {"shape": "x"}}`), "expected a shape"},
		{"m.safetensors", littleEndian(t, `{"t": {"dtype": "F16", "shape": [-1]}}`), "impossible type"},
		{"m.safetensors", littleEndian(t, `{"`+strings.Repeat("x", maxNameBytes+1)+`": {}}`), "name is too long"},
	} {
		put(t, filepath.Join(dir, c.file), c.content)
		_, err := Read(filepath.Join(dir, c.file), "", nil)
		wantError(t, err, c.file, c.want)
	}
}

func TestGGUFHeadsPerLayer(t *testing.T) {
	file := "GGUF" + littleEndian(t, uint32(3), uint64(0), uint64(4),
		".block_count", uint32(4), uint32(2),
		".embedding_length", uint32(4), uint32(64),
		".attention.head_count", uint32(4), uint32(4),
		".attention.head_count_kv", uint32(ggufArray), uint32(4), uint64(2), []uint32{1, 2})
	h, err := parseGGUF(io.NewSectionReader(strings.NewReader(file), 0, int64(len(file))))
	must(t, err)
	unittest.Equal(t, "layers", h.kvCache().Layers, map[cacheLayer]int64{{heads: 1, width: 32}: 1, {heads: 2, width: 32}: 1})
}

func TestOversizedFilesAreNotRead(t *testing.T) {
	for _, name := range []string{"config.json", "tokenizer.json"} {
		dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
		must(t, os.Truncate(filepath.Join(dir, name), 257<<20))
		_, err := Read(dir, "", nil)
		wantError(t, err, name, "got 257 MiB")
	}
}
