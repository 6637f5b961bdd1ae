package smollm

import (
	"encoding/binary"
	"math"
)

// matrix holds bfloat16 values row by row. A bfloat16 is the upper half of a float32.
type matrix struct {
	data    []byte
	columns int // a multiple of 4
}

func (m matrix) rows() int { return len(m.data) / 2 / m.columns }

func (m matrix) row(i int) []float32 {
	row := make([]float32, m.columns)
	for j := range row {
		row[j] = math.Float32frombits(uint32(binary.LittleEndian.Uint16(m.data[2*(i*m.columns+j):])) << 16)
	}
	return row
}

// mulVec multiplies the matrix by a vector. It is the hot path, so the loop is unrolled into four independent sums.
func (m matrix) mulVec(vector []float32) []float32 {
	const upper = 0xffff0000
	out := make([]float32, m.rows())
	for i := range out {
		var a, b, c, d float32
		row := m.data[2*i*m.columns:][:2*len(vector)]
		for j := 0; j <= len(vector)-4; j += 4 {
			w, x := row[2*j:2*j+8:2*j+8], vector[j:j+4:j+4]
			// Each uint32 holds two weights. A shift turns its lower half into a float32, and a mask its upper half.
			first, second := binary.LittleEndian.Uint32(w), binary.LittleEndian.Uint32(w[4:])
			a += x[0] * math.Float32frombits(first<<16)
			b += x[1] * math.Float32frombits(first&upper)
			c += x[2] * math.Float32frombits(second<<16)
			d += x[3] * math.Float32frombits(second&upper)
		}
		out[i] = a + b + c + d
	}
	return out
}

func dot(a, b []float32) (sum float32) {
	for i, x := range a {
		sum += x * b[i]
	}
	return sum
}

// addScaled adds factor × b to a.
func addScaled(a []float32, factor float32, b []float32) {
	for i := range a {
		a[i] += factor * b[i]
	}
}
