package copier

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"math"
	"math/rand/v2"
	"os"
)

// tensor describes a vector or a matrix of BF16 values.
type tensor struct {
	name      string
	shape     []int
	deviation float64              // of its normally distributed values
	edit      func(i int, row row) // changes a row afterwards; may be nil
}

// row holds BF16 values as they are stored.
type row []byte

func (r row) set(i int, value float64) { binary.LittleEndian.PutUint16(r[2*i:], bfloat16(value)) }

func bfloat16(value float64) uint16 { return uint16((math.Float32bits(float32(value)) + 0x8000) >> 16) }

func (t tensor) size() (rows, rowBytes int) {
	if len(t.shape) == 1 {
		return 1, 2 * t.shape[0]
	}
	return t.shape[0], 2 * t.shape[1]
}

// quantiles turns 16 random bits into a normally distributed value, so that a core makes a gigabyte in about a second.
func quantiles(deviation float64) *[1 << 16]uint16 {
	var table [1 << 16]uint16
	for i := range table {
		table[i] = bfloat16(deviation * math.Sqrt2 * math.Erfinv((2*float64(i)+1)/float64(len(table))-1))
	}
	return &table
}

// writeShard writes a safetensors file: the length of its header, the header, and the values.
func writeShard(ctx context.Context, path string, tensors []tensor, seed uint64) (err error) {
	entries, end := object{"__metadata__": object{"format": "pt"}}, 0
	for _, t := range tensors {
		rows, rowBytes := t.size()
		entries[t.name] = object{"dtype": "BF16", "shape": t.shape, "data_offsets": []int{end, end + rows*rowBytes}}
		end += rows * rowBytes
	}
	header, err := json.Marshal(entries)
	if err != nil {
		return err
	}
	header = append(header, "        "[len(header)%8:]...) // This aligns the values.
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	out, random := bufio.NewWriterSize(file, 1<<20), rand.NewPCG(seed, 1)
	_, _ = out.Write(append(binary.LittleEndian.AppendUint64(nil, uint64(len(header))), header...)) // A later write repeats any error.
	for _, t := range tensors {
		rows, rowBytes := t.size()
		values, table := make(row, rowBytes), quantiles(t.deviation)
		for i := range rows {
			for at := 0; at < rowBytes; at += 8 {
				bits := random.Uint64()
				binary.LittleEndian.PutUint64(values[at:], uint64(table[uint16(bits)])|uint64(table[uint16(bits>>16)])<<16|
					uint64(table[uint16(bits>>32)])<<32|uint64(table[bits>>48])<<48)
			}
			if t.edit != nil {
				t.edit(i, values)
			}
			if _, err := out.Write(values); err != nil || ctx.Err() != nil {
				return cmp.Or(err, ctx.Err())
			}
		}
	}
	return out.Flush()
}
