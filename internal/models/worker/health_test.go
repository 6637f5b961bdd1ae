package worker

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

func TestOutputCountsAsHealth(t *testing.T) {
	for epoch, want := range []int{maxMissedChecks - 1, 0} {
		r := &replica{Status: protocol.Status{ReplicaName: "m"}, processState: processState{missedChecks: maxMissedChecks - 1}}
		w := &worker{replicas: map[string]*replica{"m": r}}
		w.want.Engines = []protocol.Engine{{ReplicaName: "m", State: phase.Asleep, OutputEpoch: int64(epoch)}}
		w.step()
		if r.missedChecks != want {
			t.Errorf("in epoch %d it has missed %d checks, want %d", epoch, r.missedChecks, want)
		}
	}
}

// SGLang's /health sleeps for a second before it looks for a token (health_generate in srt/entrypoints/http_server.py).
func TestSleepDoesNotWaitForSGLangsHealth(t *testing.T) {
	h, e := newHarness(t, Options{HealthInterval: patientHealthInterval}), mock("sglang", "m")
	h.poke(h.move(e, awake), "/is_sleeping") // This marks the end of its start in the log.
	h.move(e, asleep)
	h.awaitLog("POST /release_memory_occupation", 1)
	if _, sleep, _ := strings.Cut(h.logged(), "/is_sleeping"); strings.Contains(sleep, "/health") || !strings.Contains(sleep, "/server_info") {
		t.Errorf("want /server_info in the place of /health, got %s", sleep)
	}
}
