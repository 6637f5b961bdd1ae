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

func TestExpandPattern(t *testing.T) {
	values := NewPatternValues("7", "5", "2", "42", "ann", "host")
	for pattern, want := range map[string]string{
		DefaultOutput(false): "/work/slurm-7.out",
		DefaultOutput(true):  "/work/slurm-5_2.out",
		"/logs/%u-%4j-%4x":   "/logs/ann-0007-42",
		"%99j":               "/work/0000000007",
		"%%%z%":              "/work/%%z%",
		`\%j`:                "/work/%j",
		"NONE":               "/dev/null",
	} {
		if got := values.Expand(pattern, "/work"); got != want {
			t.Errorf("Expand(%q) = %q, want %q", pattern, got, want)
		}
	}
}
