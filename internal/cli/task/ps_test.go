package task

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/ray"
)

// Ray workers are listed directly below their head.
func TestByCluster(t *testing.T) {
	head := func(id uint64, cluster string) apitype.Task {
		return apitype.Task{ID: id, Labels: map[string]string{ray.Label: cluster}, Command: []string{"gpupool", "ray", "head"}}
	}
	worker := func(id uint64, cluster string) apitype.Task {
		return apitype.Task{ID: id, Labels: map[string]string{ray.Label: cluster}, Command: []string{"gpupool", "ray", "worker"}}
	}
	tasks, below := groupByRayCluster([]apitype.Task{{ID: 1}, worker(2, "b"), head(3, "a"), head(4, "b"), {ID: 5}, worker(6, "a"), worker(7, "a"), worker(8, "gone")})
	var got []string
	for _, x := range tasks {
		mark := ""
		if below[x.ID] {
			mark = "└"
		}
		got = append(got, fmt.Sprint(mark, x.ID))
	}
	if got, want := strings.Join(got, " "), "1 3 └6 └7 4 └2 5 8"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
