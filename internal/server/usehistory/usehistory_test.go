package usehistory

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

func sample(task int, compute float64, memoryMiB int64) driver.Sample {
	return driver.Sample{Owner: work.Owner{Task: work.TaskID(task)}, Compute: compute, MemMiB: memoryMiB}
}

func TestLongRunKeepsItsShape(t *testing.T) {
	var h History
	for s := range int64(1000) {
		h.Add(time.Unix(s, 0), time.Second, []driver.Sample{sample(1, 1, 10), sample(1, 0.5, 20), sample(2, -1, 5), sample(3, -1, -1)})
	}
	h.Add(time.Unix(3000, 0), time.Second, []driver.Sample{sample(1, 0, -1)})
	got := h.Of(1)
	first, last := got.Points[0], got.Points[len(got.Points)-1]
	if got.StepS != 16 || len(got.Points) != 64 || first.Compute != 0.75 || first.MemoryMiB != 30 || last.Compute != 0 || last.MemoryMiB != -1 {
		t.Errorf("got %d points of %g s, from %+v to %+v", len(got.Points), got.StepS, first, last)
	}
	if p := h.Of(2).Points[0]; p.Compute != -1 || p.MemoryMiB != 5 || len(h.Of(3).Points) > 0 {
		t.Errorf("unknown values became %+v and %+v", p, h.Of(3))
	}
}

func TestOldTasksAreForgotten(t *testing.T) {
	var h History
	for i := 2; i < 3*keptTasks; i++ {
		h.Add(time.Unix(int64(i), 0), time.Second, []driver.Sample{sample(1, 1, 1), sample(i, 1, 1)})
	}
	if len(h.Of(2).Points) != 0 || len(h.Of(2*keptTasks).Points) != 1 || h.Of(1).Points[0].At.Unix() != 2 {
		t.Error("want the oldest task forgotten, and the recent and the running ones kept")
	}
}
