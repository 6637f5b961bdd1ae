package redis

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/journal/journaltest"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
)

// A restarted server has no cache, and only its watermark file to compare the log with.
func TestWatermarkAcrossRestart(t *testing.T) {
	s := redistest.Start(t, "appendonly", "no")
	file := filepath.Join(t.TempDir(), "watermark")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// acquire makes a single attempt, because Campaign would retry for several lease periods.
	acquire := func(name, watermark string) (*Journal, error) {
		j, err := Open(t.Context(), Options{URL: s.URL() + "?name=" + name, Lease: time.Hour, WatermarkFile: watermark})
		must(err)
		_, err = j.tryAcquire(t.Context(), "http://a", make(chan struct{}), false /* yield */)
		return j, err
	}
	j, err := acquire("original", file)
	must(err)
	journaltest.AppendAll(t, j, "a", "b")
	must(j.Close())
	original, err := os.ReadFile(file)
	must(err)

	for name, c := range map[string]struct {
		records  string
		snapshot uint64
		want     string
	}{
		"same":               {"a b", 0, ""},
		"longer":             {"a b c", 0, ""},
		"compacted-at":       {"a b c", 2, ""},
		"compacted-past":     {"a b c", 3, ""},
		"shorter":            {"a", 0, "it ends at record 1"},
		"diverged":           {"a x", 0, "record 2 differs"},
		"diverged-longer":    {"x b c", 0, "record 2 differs"},
		"diverged-compacted": {"a x c", 2, "record 2 differs"},
	} {
		j, err := acquire(name, "")
		must(err)
		journaltest.AppendAll(t, j, strings.Fields(c.records)...)
		must(j.Snapshot(t.Context(), c.snapshot, nil))
		must(j.Resign(t.Context()))
		must(j.Close())

		must(os.WriteFile(file, original, 0o600)) // An election advances it.
		j, err = acquire(name, file)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
		must(j.Close())
	}

	must(os.WriteFile(file, []byte("{"), 0o600))
	if _, err := Open(t.Context(), Options{URL: s.URL(), WatermarkFile: file}); !strings.Contains(fmt.Sprint(err), file) {
		t.Errorf("a corrupt file: got %v", err)
	}
}

// During a rolling upgrade, a server of 0.6.0 replaces the file with a shorter one.
func TestWatermarkFileOfEarlierRelease(t *testing.T) {
	f := watermarkFile{path: filepath.Join(t.TempDir(), "watermark")}
	f.advance(watermark{records: position{1, "a"}})
	if err := os.WriteFile(f.path, []byte(`{"acknowledged":7,"chain":"62"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	f.advance(watermark{position{6, "older"}, position{1, "a long ID"}})
	f.advance(watermark{files: position{2, "c"}})
	if got, err := f.read(); got != (watermark{position{7, "b"}, position{2, "c"}}) {
		t.Errorf("got %v, %v", got, err)
	}
}
