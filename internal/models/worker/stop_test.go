package worker

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// NVML keeps showing an engine's memory for some queries after its end.
func TestStopWaitsForGPUMemory(t *testing.T) {
	for _, pidOffset := range []int{0, 1 << 30} {
		for _, crashes := range []bool{false, true} {
			var mu sync.Mutex
			var held []Device
			lingers := 5
			gpu, devices := mockGPU(t, pidOffset)
			h := newHarness(t, Options{Devices: func(ctx context.Context) ([]Device, error) {
				mu.Lock()
				defer mu.Unlock()
				now, err := devices(ctx)
				if now[0].UsedMiB > 0 {
					held = now
				} else if held != nil && lingers > 0 {
					lingers--
					return held, err
				}
				return now, err
			}})
			if s := h.move(mock("vllm", "m", gpu), awake); crashes {
				h.poke(s, "/crash")
				h.await("m", failed)
			} else {
				h.want()
				h.eventually("its end", func() bool { return len(h.report().Engines) == 0 })
			}
			mu.Lock()
			unittest.Equal(t, "queries that would still show it", lingers, 0)
			mu.Unlock()
			unittest.Equal(t, "capacity", h.report().GPUMiB, mockGPUMiB)
		}
	}
}

func TestWaitForGPUMemoryIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &worker{results: make(chan func()), o: Options{Devices: func(context.Context) ([]Device, error) {
			return []Device{{UsedMiB: mockAwakeMiB}}, nil
		}}}
		defer close(w.results)
		go func() {
			for apply := range w.results {
				apply()
			}
		}()
		began := time.Now()
		unittest.Equal(t, "released", w.awaitRelease(t.Context(), &replica{processState: processState{process: &process{}}}), false)
		unittest.Equal(t, "wait", time.Since(began), releaseTimeout)
	})
}

func TestCapacityOnlyRisesDuringAStart(t *testing.T) {
	starting := &replica{Status: protocol.Status{ChangingTo: awake}, processState: processState{process: &process{}}}
	w := &worker{capacityMiB: 4800, replicas: map[string]*replica{"m": starting}}
	for _, usedMiB := range []int64{500, 20000} {
		w.updateCapacity(sample{devices: []Device{{TotalMiB: mockGPUMiB, UsedMiB: usedMiB}}})
		unittest.Equal(t, "capacity", w.capacityMiB, mockGPUMiB-500)
	}
}
