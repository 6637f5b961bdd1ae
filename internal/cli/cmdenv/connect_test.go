package cmdenv

import (
	"path/filepath"
	"testing"
)

// TestNoHome: cron and services have next to no environment.
func TestNoHome(t *testing.T) {
	for _, name := range []string{"HOME", "XDG_DATA_HOME", "GPUPOOL_DATA"} {
		t.Setenv(name, "")
	}
	if dir, err := DataDir(""); err != nil || !filepath.IsAbs(dir) {
		t.Errorf("the data directory is %q, %v", dir, err)
	}
}
