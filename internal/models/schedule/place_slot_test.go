package schedule

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

func TestDownloadDoesNotRuleOutAFurtherReplica(t *testing.T) {
	w := newWorld(Config{})
	w.setModels([]truth{parseModel([]string{"a", "pauses", "files=one"})})
	w.addWorker(event.WorkerUpdated{ID: 1, Host: "two", HostMiB: 1 << 20, DeviceMiB: 80 << 10, UsableGPUMiB: 78 << 10})
	m := w.s.models["a"]
	e := defaultEngine(w.s.worker(1).slots(m.class)[0], m)
	if e.interference() < tolerableInterference || !e.interferesLittle(w.s.now) {
		t.Errorf("want an empty GPU without the files to rank low, yet be acceptable; got interference %g, contention %g", e.interference(), e.contention())
	}
}
