package local

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestSweepIsOneRowInATerminal(t *testing.T) {
	t.Parallel()
	s := harness.Serve(t, "2xH100-80GB")
	s.MustRun("run", "-d", "--array", "0-5", "--time", "8h", "sleep", "600")
	harness.Until(t.Context(), t, "two tasks run", func() bool { return strings.Count(s.MustRun("ps", "--state", "running"), "\n") == 3 })
	if got := s.MustRun("ps"); strings.Count(got, "\n") != 7 || strings.Contains(got, "LEFT") {
		t.Errorf("a pipe gets other rows or columns than before:\n%s", got)
	}
	for command, texts := range map[string][]string{"ps": {"RUNTIME", "LEFT", "1[0-5]", "2 running, 4 queued"}, "queue": {"1 (4 queued)"}} {
		term := s.Terminal(t.Context(), t, harness.Binary(t), command)
		for _, text := range texts {
			term.Expect(text)
		}
		term.ExpectExit(0)
	}
}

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
