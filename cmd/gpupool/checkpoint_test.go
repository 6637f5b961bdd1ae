//go:build linux && cgo

package main

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestProbeCheckpoint: which command moves GPU memory when a task is parked, with the real binary and the fake driver
// library (testdata/cuda).
func TestProbeCheckpoint(t *testing.T) {
	exe, lib := harness.Binary(t), hosttest.BuildMock(t, "cuda")
	t.Setenv("FAKE_CUDA", t.TempDir())
	own := []string{exe, checkpointCommand}
	for name, c := range map[string]struct {
		lib  string
		set  func(*config.Config)
		want []string
		said string
	}{
		"supported driver":       {lib: lib, want: own},
		"an old driver":          {lib: filepath.Join(lib, "old"), said: "needs driver 570 or later"},
		"no driver":              {lib: t.TempDir(), said: "libcuda.so.1"},
		"fake GPUs":              {lib: lib, set: func(c *config.Config) { c.Server.Fake = "1xH100-80GB" }},
		"custom command":         {lib: lib, set: func(c *config.Config) { c.Elastic.Checkpoint = []string{"true"} }, want: []string{"true"}},
		"missing custom command": {lib: lib, set: func(c *config.Config) { c.Elastic.Checkpoint = []string{"no-such-command"} }, said: "elastic.gpu_checkpoint cannot be run"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("LD_LIBRARY_PATH", c.lib)
			var conf config.Config
			if c.set != nil {
				c.set(&conf)
			}
			got, why := probeCheckpoint(t.Context(), exe, conf)
			if !slices.Equal(got, c.want) || !strings.Contains(why, c.said) || (c.said == "") != (why == "") {
				t.Errorf("got %q and %q, want %q and %q", got, why, c.want, c.said)
			}
		})
	}
}
