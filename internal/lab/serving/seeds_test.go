package serving

import (
	"os"
	"strconv"
	"testing"

	"github.com/gpupool/gpupool/test/exemptions"
)

// drawnSeeds returns a test's first n seeds, and those that are listed for it. GPUPOOL_SEED selects others instead, and
// GPUPOOL_RUNS their number.
func drawnSeeds(t *testing.T, n int) (seeds []uint64) {
	t.Helper()
	if !drawsOtherSeeds() {
		return exemptions.Seeds(t, 0, n)
	}
	first, _ := strconv.ParseUint(os.Getenv("GPUPOOL_SEED"), 10, 64)
	if runs, err := strconv.Atoi(os.Getenv("GPUPOOL_RUNS")); err == nil {
		n = runs
	}
	for i := range uint64(n) {
		seeds = append(seeds, first+i)
	}
	return seeds
}

func drawsOtherSeeds() bool {
	return os.Getenv("GPUPOOL_SEED")+os.Getenv("GPUPOOL_RUNS") != ""
}

// useCounted is exemptions.Use for an allowance whose limit was counted on a test's own seeds. That limit says nothing
// about other seeds, or about a machine that computes differently.
func useCounted[N int | float64](t *testing.T, name string, used N) {
	t.Helper()
	if drawsOtherSeeds() || readRecording(t, scoreboardFile).floatingPoint != floatingPoint() {
		t.Logf("allowance %s: used %.5g", name, float64(used))
		return
	}
	exemptions.Use(t, name, used)
}
