package tasklog

import (
	"os"
	"path/filepath"
	"testing"
)

// TestMarksComeFirst: a reader that finds a file of output without its marks takes all of it for
// standard output. So there is never such a file, also when making the marks fails.
func TestMarksComeFirst(t *testing.T) {
	o := NewWriter(t.TempDir(), 1<<20, 0)
	defer o.Close()
	if err := os.Mkdir(filepath.Join(o.dir, fileStderrRanges+"-0"), 0o700); err != nil {
		t.Fatal(err)
	}
	o.Printf("an error")
	if all, err := segments(o.dir); err != nil || len(all) > 0 {
		t.Errorf("a reader finds %v, %v", all, err)
	}
}
