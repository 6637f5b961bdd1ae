package local

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

// BenchmarkPs runs the real `gpupool ps` against a real server whose queue has that many tasks.
// Ten times the rows should take about ten times as long.
func BenchmarkPs(b *testing.B) {
	const arraySize = 10_000
	config := filepath.Join(b.TempDir(), "gpupool.yaml")
	harness.Must(b, os.WriteFile(config, []byte("queue: {capacity: 0}\n"), 0o600))
	s := harness.Serve(b, "1xH100-80GB", "--config", config)
	harness.Until(b.Context(), b, "the only GPU is cordoned, so that every task stays queued", func() bool { return s.Run("gpus", "cordon", "0").Code == 0 })
	queued := 0
	for _, rows := range []int{10_000, 100_000} {
		for ; queued < rows; queued += arraySize {
			s.MustRun("run", "-d", "--array", fmt.Sprint("1-", arraySize), "true")
		}
		b.Run(fmt.Sprint("rows=", rows), func(b *testing.B) {
			for b.Loop() {
				out, err := s.Command(b.Context(), "ps").Output()
				if lines := bytes.Count(out, []byte("\n")); err != nil || lines != rows+1 {
					b.Fatalf("ps printed %d lines: %v", lines, err)
				}
			}
		})
	}
}
