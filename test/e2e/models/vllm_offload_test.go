package models

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// installStandIn puts the stand-in into a directory that is laid out as a Python environment with that version of vLLM.
func (h *gpuHost) installStandIn(version string) {
	h.t.Helper()
	for _, dir := range []string{"bin", "lib/python3.12/site-packages/vllm-" + version + ".dist-info"} {
		harness.Must(h.t, os.MkdirAll(filepath.Join(h.dir, dir), 0o755))
	}
	script := filepath.Join(h.dir, "bin", "vllm")
	harness.Must(h.t, os.WriteFile(script, []byte("#!/bin/sh\nexec '"+h.vllm+"' \"$@\"\n"), 0o755))
	h.vllm = script
}

// TestHostCacheOutlivesSleeps swaps two models that cannot be awake together. Each request has the same prompt.
func TestHostCacheOutlivesSleeps(t *testing.T) {
	t.Parallel()
	var shm syscall.Statfs_t
	if syscall.Statfs("/dev/shm", &shm) != nil || float64(shm.Bavail)*float64(shm.Bsize) < 4<<30 {
		hosttest.SkipOptional(t, "4 GiB free in /dev/shm")
	}
	for _, c := range []struct {
		name, version, shmMiB string
		starts                int
		offloads              bool
	}{{"kept", "0.36.0", "0", 1, true}, {"too old", vllmTakesAll, "0", 1, false}, {"rejected", "0.36.0", "64", 2, false}} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := newModelServer(t, 1, c.version)
			s.installStandIn(c.version)
			for i, name := range []string{"a", "b"} {
				spec := largeModel(45)
				spec.Layers += int64(i)
				s.addModel(name, spec, "--env", "STANDIN_SHM_MIB="+c.shmMiB)
			}
			s.ask("a", "b", "a")
			starts := s.events("start", "a")
			if len(starts) != c.starts || strings.Contains(starts[c.starts-1].Detail, "OffloadingConnector") != c.offloads || len(s.events("sleep", "a")) == 0 {
				t.Fatalf("got the starts %v, want %d and a sleep", starts, c.starts)
			}
			for _, e := range s.list().GPUs[0].Engines {
				if (e.OffloadMiB > 0) != c.offloads || e.HostMiB < e.OffloadMiB {
					t.Errorf("the ledger has %+v", e)
				}
			}
			if c.offloads {
				s.waitFor("the second prompt counts as a hit", func() bool {
					cache := s.model("a").Cache
					return cache != nil && cache.PrefixHits == 0.5
				})
			}
		})
	}
}
