package job

import (
	"path/filepath"
	"testing"
)

func FuzzPattern(f *testing.F) {
	f.Add("%A_%3a-%x.%%%")
	f.Fuzz(func(t *testing.T, pattern string) {
		if path := NewPatternValues("7", "", "", "job", "ann", "host").Expand(pattern, "/work"); !filepath.IsAbs(path) {
			t.Errorf("%q names %q", pattern, path)
		}
	})
}
