package assess

import (
	"math"
	"slices"
	"strings"
	"unicode"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// memorySlack is the tolerated relative difference between reported and nominal GPU memory. The driver reserves
// some.
const memorySlack = 0.06

// modelOf finds a GPU model by its driver name ("NVIDIA A100-SXM4-80GB") or its key ("A100-80GB"), or returns nil.
// If the name has no memory size, the measured memory selects the variant.
func modelOf(models []gpu.Model, name string, memMiB float64) (best *gpu.Model) {
	words := strings.FieldsFunc(strings.ToLower(name), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
	var candidates []*gpu.Model
	for i := range models {
		m := &models[i]
		if strings.EqualFold(m.Key, name) {
			return m
		}
		series, size := splitKey(m.Key)
		// The name must contain every word of the series, such as "a100".
		if slices.ContainsFunc(series, func(w string) bool { return !slices.Contains(words, w) }) {
			continue
		}
		if slices.Contains(words, size) {
			return m
		}
		candidates = append(candidates, m)
	}
	// Choose the candidate whose memory is closest to the measurement, within memorySlack.
	tolerance := memorySlack
	for _, m := range candidates {
		if d := math.Abs(memMiB/float64(m.MemoryMiB) - 1); memMiB > 0 && d < tolerance {
			best, tolerance = m, d
		}
	}
	// Without a measurement (memMiB is 0), accept only an unambiguous name.
	if best == nil && len(candidates) == 1 && memMiB == 0 {
		best = candidates[0]
	}
	return best
}

// splitKey separates the memory size from the other words of a key such as A100-80GB.
func splitKey(key string) (series []string, size string) {
	for w := range strings.SplitSeq(strings.ToLower(key), "-") {
		if strings.HasSuffix(w, "gb") {
			size = w
		} else {
			series = append(series, w)
		}
	}
	return series, size
}
