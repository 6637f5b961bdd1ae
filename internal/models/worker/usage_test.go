package worker

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

func TestUsageIsWrittenWhenItChanges(t *testing.T) {
	t.Parallel()
	h := newHarness(t, Options{})
	s := h.move(mock("vllm", "m"), phase.Awake)
	h.awaitLog("GET /metrics", 2)
	h.poke(s, "/begin")
	h.awaitLog(`{"usage":"m","kv":0.25,`, 1)
	if n := h.awaitLog(`{"usage":"m","kv":0,`, 1); n != 1 {
		t.Errorf("the same load was written %d times", n)
	}
}

func TestStartIsTriedAgainWithoutOffloading(t *testing.T) {
	for _, mib := range []int64{0, 1024} {
		r, p := &replica{}, &process{command: engine.Command{OffloadMiB: mib}, output: &output{log: t.Output()}}
		if again := new(worker).prepareRetry(r, protocol.Engine{}, p); again != (mib > 0) || r.attempt.noOffload != again {
			t.Errorf("with %d MiB: tried again: %t, as %+v", mib, again, r.attempt)
		}
	}
}
