package sim

import (
	"testing"
	"time"
)

func TestDownsampleLongTrace(t *testing.T) {
	const day = 24 * time.Hour
	var points []Point
	for i := range 1200 {
		points = append(points, Point{time.Duration(i) * day, 1})
	}
	for i, p := range downsample(points, 1200*day, 600) {
		if want := time.Duration(2*i) * day; p.At != want {
			t.Fatalf("bucket %d starts at %v, want %v", i, p.At, want)
		}
	}
}
