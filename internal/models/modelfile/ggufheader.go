package modelfile

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// ggufHeader is the start of a GGUF file, as in the GGUF specification of the ggml project.
type ggufHeader struct {
	metadata  object             // integers, booleans and short strings; for a perLayer array, its maximum
	perLayer  map[string][]int64 // the attention settings that are arrays
	tensors   map[string]tensor
	dataBytes int64
}

// Types of metadata values. Those below 6 are small integers.
const (
	ggufFloat32 = 6
	ggufBool    = 7
	ggufString  = 8
	ggufArray   = 9
	ggufUint64  = 10
	ggufInt64   = 11
	ggufFloat64 = 12
)

// ggufReader keeps its first error and returns zeros after it.
type ggufReader struct {
	r            *bufio.Reader
	offset, size int64
	err          error
}

// parseGGUF reads a header, and checks that the file is long enough for its tensors. The layout is little-endian:
//
//   - "GGUF", the version (4 bytes), the number of tensors (8) and the number of metadata keys (8)
//   - for each key: its name, the type of its value (4) and the value
//   - for each tensor: its name, the number of dimensions (4), each dimension (8), its type (4) and its offset (8)
//   - padding to the alignment, and then the tensors' data
//
// A string is its length (8) and its bytes. An array is its element type (4), its length (8) and its elements.
func parseGGUF(file *io.SectionReader) (ggufHeader, error) {
	if !hasPrefix(file, "GGUF") {
		return ggufHeader{}, errors.New("expected a GGUF file, got another kind of file; name a GGUF file or a model directory")
	}
	r := &ggufReader{r: bufio.NewReaderSize(file, 64<<10), size: file.Size()}
	r.skip(4) // "GGUF"
	if version := r.readUint(4); r.err == nil && version != 2 && version != 3 {
		return ggufHeader{}, fmt.Errorf("expected GGUF version 2 or 3, got %d; convert the model again", version)
	}
	const maxKeys = 1 << 14
	h := ggufHeader{metadata: object{}, perLayer: map[string][]int64{}, tensors: map[string]tensor{}}
	tensorsLeft := r.readBoundedUint(8, maxTensors, "tensors")
	keysLeft := r.readBoundedUint(8, maxKeys, "metadata keys")
	for ; keysLeft > 0 && r.err == nil; keysLeft-- {
		r.readKey(&h)
	}
	var dataEnd int64
	for ; tensorsLeft > 0 && r.err == nil; tensorsLeft-- {
		name, t, end := r.readTensor()
		h.tensors[name] = t
		dataEnd = max(dataEnd, end)
	}
	if r.err != nil {
		return ggufHeader{}, r.err
	}
	alignment := cmp.Or(h.metadata.firstPositiveInt("general.alignment"), 32)
	dataStart := (r.offset + alignment - 1) / alignment * alignment
	if len(h.tensors) > 0 && dataStart+dataEnd > r.size {
		return ggufHeader{}, truncated(dataStart+dataEnd, r.size)
	}
	h.dataBytes = max(r.size-dataStart, 0)
	return h, nil
}

// readKey reads one metadata entry into h. It skips arrays, except for attention settings with a value for each layer.
func (r *ggufReader) readKey(h *ggufHeader) {
	key, kind := r.readString(), r.readUint(4)
	if kind != ggufArray {
		h.metadata[key] = r.readValue(kind)
		return
	}
	const maxElements = 1 << 22 // ten times the largest vocabulary
	kind = r.readUint(4)
	n := r.readBoundedUint(8, maxElements, "array elements")
	const maxPerLayerKeys = 16
	switch width := ggufWidth(kind); {
	case kind == ggufString:
		for ; n > 0 && r.err == nil; n-- {
			r.skip(r.readBoundedUint(8, maxFileBytes, "bytes in a string"))
		}
	case width == 0:
		r.fail("expected a known type of array, got %d", kind)
	case n == 0 || n > maxLayers || !strings.Contains(key, ".attention.") || len(h.perLayer) >= maxPerLayerKeys:
		r.skip(n * int64(width)) // It is not a per-layer attention setting, or the file has too many of those.
	default:
		list := make([]int64, n)
		for i := range list {
			list[i] = int64(min(r.readUint(width), maxDimension))
		}
		h.perLayer[key] = list
		h.metadata[key] = float64(slices.Max(list))
	}
}

// ggufWidth returns the size in bytes of a number or a boolean of the given type, and 0 for other types.
func ggufWidth(kind uint64) int {
	if widths := []int{1, 1, 2, 2, 4, 4, 4, 1, 0, 0, 8, 8, 8}; kind < uint64(len(widths)) {
		return widths[kind]
	}
	return 0
}

// readValue reads a value that is not an array. Integers become float64, as in decoded JSON. Floats are skipped and
// returned as nil, because no estimate needs them.
func (r *ggufReader) readValue(kind uint64) any {
	switch kind {
	case 0, 1, 2, 3, 4, 5, ggufUint64, ggufInt64: // unsigned and signed integers of 1, 2, 4 and 8 bytes
		return float64(r.readUint(ggufWidth(kind)))
	case ggufString:
		return r.readString()
	case ggufBool:
		return r.readUint(1) != 0
	case ggufFloat32:
		r.skip(4)
	case ggufFloat64:
		r.skip(8)
	default:
		r.fail("expected a known type of value, got %d", kind)
	}
	return nil
}

// readTensor reads a tensor's description. end is where its data ends, counted from the start of all tensors' data.
func (r *ggufReader) readTensor() (name string, t tensor, end int64) {
	name = r.readString()
	for n := r.readBoundedUint(4, 4, "dimensions"); n > 0; n-- {
		t.shape = append(t.shape, r.readBoundedUint(8, maxFileBytes, "elements"))
	}
	slices.Reverse(t.shape) // ggml lists the innermost dimension first
	elements, ok := product(t.shape...)
	if !ok {
		r.fail("tensor %q has the impossible shape %v", name, t.shape)
	}
	t.bytes = elements * ggmlBytesPer256(r.readUint(4)) / 256
	return name, t, r.readBoundedUint(8, maxFileBytes, "bytes before a tensor") + t.bytes
}

// ggmlBytesPer256 is the size of 256 elements of a ggml type (GGML_QUANT_SIZES in gguf-py), or 0 for
// a type that is newer than this table.
func ggmlBytesPer256(kind uint64) int64 {
	return map[uint64]int64{
		0: 1024, 1: 512, 2: 144, 3: 160, 6: 176, 7: 192, 8: 272, 10: 84, 11: 110, 12: 144, 13: 176, 14: 210, 15: 292,
		16: 66, 17: 74, 18: 98, 19: 50, 20: 144, 21: 110, 22: 82, 23: 136, 24: 256, 25: 512, 26: 1024, 27: 2048, 28: 2048,
		29: 56, 30: 512, 34: 54, 35: 66, 39: 136,
	}[kind]
}

// readString reads a string. A long one, such as a chat template, is skipped and returned as "".
func (r *ggufReader) readString() string {
	const longest = 256
	n := r.readBoundedUint(8, maxFileBytes, "bytes in a string")
	if n > longest {
		r.skip(n)
		return ""
	}
	return string(r.take(int(n)))
}

// readBoundedUint reads an unsigned integer of width bytes, and fails if it exceeds limit. what names it in the error.
func (r *ggufReader) readBoundedUint(width int, limit uint64, what string) int64 {
	n := r.readUint(width)
	if n > limit {
		r.fail("expected at most %d %s, got %d", limit, what, n)
		return 0
	}
	return int64(n)
}

// readUint reads an unsigned integer of width bytes.
func (r *ggufReader) readUint(width int) uint64 {
	var b [8]byte
	copy(b[:], r.take(width))
	return binary.LittleEndian.Uint64(b[:])
}

// take returns the next n bytes, which are valid until the next read.
func (r *ggufReader) take(n int) []byte {
	b, _ := r.r.Peek(n) // skip below reports any error
	r.skip(int64(n))
	if r.err != nil {
		return nil
	}
	return b
}

func (r *ggufReader) skip(n int64) {
	const maxHeaderBytes = 64 << 20 // The largest vocabularies take 16 MiB.
	r.offset += n
	switch {
	case r.err != nil: // Keep the first error.
	case r.offset > r.size:
		r.err = truncated(r.offset, r.size)
	case r.offset > maxHeaderBytes:
		r.fail("expected at most %d MiB, got more", maxHeaderBytes>>20)
	default:
		_, r.err = r.r.Discard(int(n))
	}
}

func (r *ggufReader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf("damaged GGUF header (%s); download it again", fmt.Sprintf(format, args...))
	}
}
