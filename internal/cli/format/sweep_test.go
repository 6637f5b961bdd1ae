package format

import (
	"slices"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestFoldSweeps(t *testing.T) {
	tasks := []apitype.Task{{ID: 1, State: "queued"}, {ID: 2, State: "queued"}, {ID: 4, Array: 3, Index: new(1), State: "queued"}}
	for i, state := range []string{"failed", "running", "queued", "queued"} {
		tasks = append(tasks, apitype.Task{ID: uint64(5 + i), Array: 5, Index: &i, ArraySpec: "0-3", State: state})
	}
	rows, sweeps := FoldSweeps(tasks)
	var got []string
	for _, row := range rows {
		got = append(got, sweeps.Ref(row)+" "+sweeps.State(row))
	}
	if want := []string{"1 queued", "2 queued", "3[1] queued", "5[0-3] 1 failed, 1 running, 2 queued"}; !slices.Equal(got, want) || rows[3].ID != 6 {
		t.Errorf("got %q, want %q with the times of task 6", got, want)
	}
}

func TestFoldedRowSaysWhyTheRestWaits(t *testing.T) {
	rows, _ := FoldSweeps([]apitype.Task{{ID: 1, Array: 1, State: "succeeded"}, {ID: 2, Array: 1, State: "queued"}, {ID: 3, Array: 1, State: "queued"}})
	if rows[0].ID != 2 {
		t.Errorf("got the row of task %d, want that of task 2", rows[0].ID)
	}
}
