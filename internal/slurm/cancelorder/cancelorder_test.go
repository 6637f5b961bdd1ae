package cancelorder

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestBatches(t *testing.T) {
	// A word is a task or an array. Its tasks run (r), are queued (q), have the reservation (v) or depend on others (d).
	for jobs, want := range map[string]string{
		"r q v q":   "[4 2] [3] [1]",
		"r q d d":   "[4] [3] [2] [1]",
		"rqq r":     "[3*] [4]",
		"rq rq":     "[4] [2*] [3*]",
		"rqq v":     "[3 2] [4] [1*]",
		"rq qq ddd": "[7*] [4*] [2*]",
	} {
		var tasks []*apitype.Task
		whole := map[uint64]bool{}
		for job := range strings.FieldsSeq(jobs) {
			first := uint64(len(tasks) + 1)
			for _, kind := range job {
				x := &apitype.Task{ID: uint64(len(tasks) + 1), State: "queued"}
				x.Reason.Code = string(map[rune]work.Code{'v': work.WaitOwnReservation, 'd': work.WaitDependencies}[kind])
				if kind == 'r' {
					x.State = "running"
				}
				if len(job) > 1 {
					x.Array, whole[first] = first, true
				}
				tasks = append(tasks, x)
			}
		}
		var got []string
		for _, batch := range Batches(tasks, whole) {
			var calls []string
			for _, c := range batch {
				calls = append(calls, fmt.Sprint(c.Task.ID, map[bool]string{true: "*"}[c.Array]))
			}
			got = append(got, fmt.Sprint(calls))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %s, want %s", jobs, got, want)
		}
	}
}
