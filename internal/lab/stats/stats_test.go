package stats

import (
	"slices"
	"testing"
)

func TestQuantile(t *testing.T) {
	for q, want := range map[float64]int{0: 1, 0.1: 1, 0.11: 2, 0.5: 5, 0.95: 10, 1: 10} {
		if got := Quantile([]int{1, 2, 3, 4, 5, 6, 7, 8, 9, 10}, q); got != want {
			t.Errorf("quantile %g: got %d, want %d", q, got, want)
		}
	}
	if got := Quantile[float64](nil, 0.5); got != 0 {
		t.Errorf("empty sample: got %g", got)
	}
}

func TestSummaries(t *testing.T) {
	sample := []float64{6, 2, 4}
	if mean, sd := MeanSD(sample); mean != 4 || sd != 2 {
		t.Errorf("got mean %g and deviation %g, want 4 and 2", mean, sd)
	}
	if mean, sd := MeanSD([]float64{3}); mean != 3 || sd != 0 || Mean(nil) != 0 {
		t.Errorf("one value: got %g and %g; none: got %g", mean, sd, Mean(nil))
	}
	if got := Median(sample); got != 4 || !slices.Equal(sample, []float64{6, 2, 4}) {
		t.Errorf("got median %g, and the sample is now %v", got, sample)
	}
}
