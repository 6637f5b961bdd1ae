package elastic

import (
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func TestOverruns(t *testing.T) {
	share := func(task work.TaskID, promised, used int64) MemoryShare {
		return MemoryShare{Task: task, PromisedMiB: promised, UsedMiB: used}
	}
	for name, c := range map[string]struct {
		shares []MemoryShare
		want   []work.TaskID
	}{
		"all within their shares":           {shares: []MemoryShare{share(1, 50, 50), share(2, 50, 10)}},
		"the excess fits into free memory":  {shares: []MemoryShare{share(1, 20, 50), share(2, 50, 10)}},
		"alone on the GPU":                  {shares: []MemoryShare{share(1, 20, 101)}},
		"a neighbour would lack its share":  {[]MemoryShare{share(1, 20, 51), share(2, 50, 10)}, []work.TaskID{1}},
		"the neighbour is not measured yet": {[]MemoryShare{share(1, 20, 51), share(2, 50, -1)}, []work.TaskID{1}},
		"the largest excess is enough":      {[]MemoryShare{share(1, 10, 40), share(2, 10, 20), share(3, 50, 0)}, []work.TaskID{1}},
		"two victims are needed":            {[]MemoryShare{share(1, 5, 30), share(2, 5, 30), share(3, 80, 0)}, []work.TaskID{2, 1}},
		"shrunk by the scheduler":           {shares: []MemoryShare{{Task: 1, PromisedMiB: 20, RequestedMiB: 60, UsedMiB: 60}, share(2, 50, 0)}},
	} {
		var got []work.TaskID
		for _, v := range Overruns(100, c.shares) {
			got = append(got, v.Task)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: preempted %v, want %v", name, got, c.want)
		}
	}
}

func TestCopyRate(t *testing.T) {
	for name, c := range map[string]struct {
		was    CopyRate
		memMiB int64
		took   time.Duration
		want   CopyRate
	}{
		"the first measurement":  {0, 40_000, 11 * time.Second, 4000},
		"a later measurement":    {4000, 80_000, 11 * time.Second, 5000},
		"too little memory":      {4000, 100, 5 * time.Second, 4000},
		"nothing was copied":     {0, 40_000, 20 * time.Millisecond, 0},
		"the server was stopped": {4000, 40_000, time.Hour, 4000},
	} {
		if got := c.was.WithSample(c.memMiB, c.took); got != c.want {
			t.Errorf("%s: got %d MiB/s, want %d", name, got, c.want)
		}
	}
	if got := CopyRate(4000).ParkCost(40_000).Resume; got != 11*time.Second {
		t.Errorf("waking at the measured rate takes %s, want 11s", got)
	}
}
