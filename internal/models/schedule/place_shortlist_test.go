package schedule

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// TestClusterServesEveryModel runs beyond the limits of place_shortlist.go, where cycles are postponed and cold models take turns.
func TestClusterServesEveryModel(t *testing.T) {
	const workers, models = 3 * maxCandidateSlots, 150
	w := newWorld(Config{Autoscaled: true})
	var all []truth
	for i := range models {
		all = append(all, parseModel([]string{fmt.Sprint("m", i), "pauses"}))
	}
	all[0].FilesOn = []string{fmt.Sprint(workers - 1)}
	w.setModels(all)
	for i := range workers {
		w.addWorker(event.WorkerUpdated{ID: event.WorkerID(i + 1), Host: fmt.Sprint(i), HostMiB: 1 << 20, DeviceMiB: 80 << 10, UsableGPUMiB: 78 << 10})
	}
	for i, m := range all {
		w.ask(event.RequestID(i+1), m.Name, 0)
	}
	for range 60 {
		w.wait(time.Second)
		for id := event.RequestID(1); id <= models; id++ {
			if c := w.clients[id]; c != nil && c.worker != 0 {
				w.over(id)
			}
		}
	}
	if log := strings.Join(w.log, "\n"); w.err != nil || strings.Count(log, "> send") != models || !strings.Contains(log, fmt.Sprint("> start m0 on ", workers)) {
		t.Errorf("want all answered within a minute, and m0 beside its files: %v\n%s", w.err, log)
	}
}
