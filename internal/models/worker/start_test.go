package worker

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The scheduler suspends one start and begins another in the same message. If the first has ended by then, its engine
// sleeps, which frees memory.
func TestProfilingStartWaitsForItsNeighbours(t *testing.T) {
	for option, waits := range map[string]bool{"--gpu-memory-utilization=0.2": true, "--kv-cache-memory-bytes=1G": false} {
		gpu, devices := mockGPU(t, 0)
		h := newHarness(t, Options{Devices: devices})
		e, neighbour := mock("vllm", "a", gpu), mock("vllm", "b", gpu, "MOCK_VERSION=0.16.0")
		e.Command = append(e.Command, option)
		running := h.move(neighbour, awake)
		h.poke(running, "/begin") // This version sleeps only when its requests have ended.

		h.want(as(e, awake), as(neighbour, asleep))
		s := h.await("a", func(protocol.Status) bool { return true })
		unittest.Equal(t, option+": it waits", s.Port == 0, waits)
		h.poke(running, "/end")
		h.await("a", at(awake))
	}
}
