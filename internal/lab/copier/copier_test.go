package copier

import (
	"context"
	"errors"
	"math"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// TestCUDAMadeModelCopies in test/e2e/models runs the model.

func TestReadsAsACheckpoint(t *testing.T) {
	for isTied, wantMiB := range map[bool]int64{true: 26, false: 34} {
		dir := t.TempDir()
		shape := Shape{Layers: 2, Heads: 8, Hidden: 512, Intermediate: 1536, Vocabulary: tokenCount, IsTied: isTied}
		unittest.Equal(t, "error", Write(t.Context(), dir, shape, []string{"apple"}), nil)
		files, err := modelfile.Read(dir, "", nil)
		unittest.Equal(t, "error", err, nil)
		unittest.Equal(t, "architecture", files.Architecture, "Qwen3ForCausalLM")
		unittest.Equal(t, "MiB", files.WeightsMiB, wantMiB)
	}
}

func TestInterrupted(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := Write(ctx, t.TempDir(), Shape{Layers: 2, Heads: 8, Hidden: 512, Intermediate: 512, Vocabulary: tokenCount}, nil)
	unittest.Equal(t, "it stops", errors.Is(err, context.Canceled), true)
}

// A sleep packs weights by their exponents, so a made model's must be spread as a trained one's are.
func TestValuesAreNormallyDistributed(t *testing.T) {
	var squares, within float64
	table := quantiles(0.02)
	for _, bits := range table {
		value := float64(math.Float32frombits(uint32(bits) << 16))
		squares += value * value
		if math.Abs(value) < 0.02 {
			within++
		}
	}
	n := float64(len(table))
	if deviation := math.Sqrt(squares / n); math.Abs(deviation-0.02) > 1e-4 || math.Abs(within/n-0.683) > 0.005 {
		t.Errorf("the deviation is %g, and %g of the values are within it", deviation, within/n)
	}
}

func TestEachWordIsOneToken(t *testing.T) {
	model := tokenizer(strings.Fields("lemon letter let"))["model"].(object)
	vocabulary, ids := model["vocab"].(map[string]int), map[int]bool{}
	for _, id := range vocabulary {
		ids[id] = true
	}
	unittest.Equal(t, "distinct IDs", len(ids), tokenCount)
	for _, token := range []string{"Ġlemon", "Ġletter", "Ġlet", "Ċ"} {
		unittest.Equal(t, token+" is a token", vocabulary[token] > 0, true)
	}
	unittest.Equal(t, "merges", len(model["merges"].([][2]string)), len("lemon")+len("tter"))
}
