package modelfile

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// tensor is an entry of a header. The shape is row-major: [outputs, inputs] for a linear layer.
type tensor struct {
	dtype string
	shape []int64
	bytes int64
}

// loadedBytes is the tensor's size in an engine, which converts wider floats to 16 bit.
func (t tensor) loadedBytes() int64 {
	switch t.dtype {
	case "F32":
		return t.bytes / 2
	case "F64":
		return t.bytes / 4
	}
	return t.bytes
}

// parseSafetensors reads the header: its length in 8 bytes, then a JSON object of tensors.
func parseSafetensors(r *io.SectionReader) (map[string]tensor, error) {
	var length uint64
	if binary.Read(r, binary.LittleEndian, &length) != nil {
		return nil, truncated(8, r.Size())
	}
	if length > maxJSONBytes {
		return nil, fmt.Errorf("expected a safetensors header of at most %d MiB, got a length of %d; download it again",
			maxJSONBytes>>20, length)
	}
	dataStart := 8 + int64(length)
	if dataStart > r.Size() {
		return nil, truncated(dataStart, r.Size())
	}
	tensors, dataBytes, err := decodeTensors(json.NewDecoder(io.LimitReader(r, int64(length))))
	if err != nil {
		return nil, fmt.Errorf("damaged safetensors header (%w); download it again", err)
	}
	if dataStart+dataBytes > r.Size() {
		return nil, truncated(dataStart+dataBytes, r.Size())
	}
	return tensors, nil
}

// decodeTensors decodes one entry at a time, so that a damaged header is refused before it costs memory.
// dataBytes is how much data must follow the header: the highest end offset, or the sum of the sizes if that is more.
func decodeTensors(d *json.Decoder) (tensors map[string]tensor, dataBytes int64, err error) {
	if open, _ := d.Token(); open != json.Delim('{') {
		return nil, 0, errors.New("expected a JSON object")
	}
	tensors = map[string]tensor{}
	var sum int64
	for d.More() {
		key, err := d.Token()
		if err != nil {
			return nil, 0, err
		}
		name, _ := key.(string)
		if name == "__metadata__" {
			if err := d.Decode(&struct{}{}); err != nil {
				return nil, 0, err
			}
			continue
		}
		t, end, err := decodeTensor(d)
		if len(name) > maxNameBytes {
			err = errors.New("its name is too long")
		}
		if err != nil {
			return nil, 0, fmt.Errorf("tensor %.80q: %w", name, err)
		}
		tensors[name] = t
		dataBytes = max(dataBytes, end)
		sum += t.bytes
		if len(tensors) > maxTensors || sum > maxFileBytes {
			return nil, 0, errors.New("its tensors are too many or too large")
		}
	}
	_, err = d.Token() // the closing brace
	return tensors, max(dataBytes, sum), err
}

// decodeTensor also returns the offset at which the tensor's data ends.
func decodeTensor(d *json.Decoder) (t tensor, end int64, err error) {
	var entry struct {
		Dtype   string          `json:"dtype"`
		Shape   json.RawMessage `json:"shape"`
		Offsets [2]int64        `json:"data_offsets"`
	}
	if err := d.Decode(&entry); err != nil {
		return t, 0, err
	}
	begin, end := entry.Offsets[0], entry.Offsets[1]
	t = tensor{dtype: entry.Dtype, bytes: end - begin}
	const maxShapeBytes, maxDimensions, maxTypeBytes = 1 << 10, 8, 16
	if len(entry.Shape) > maxShapeBytes || json.Unmarshal(entry.Shape, &t.shape) != nil || len(t.shape) > maxDimensions {
		return t, 0, errors.New("expected a shape")
	}
	_, validShape := product(t.shape...)
	validType := t.dtype != "" && len(t.dtype) <= maxTypeBytes
	validOffsets := 0 <= begin && begin <= end && end <= maxFileBytes
	if !validShape || !validType || !validOffsets {
		return t, 0, fmt.Errorf("impossible type %.20q, shape %v or offsets %v", t.dtype, t.shape, entry.Offsets)
	}
	return t, end, nil
}
