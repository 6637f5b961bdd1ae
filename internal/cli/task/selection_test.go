package task

import (
	"fmt"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/core/work"
)

// FuzzIDRange checks that a range never takes over an argument that names a task in another way.
func FuzzIDRange(f *testing.F) {
	for _, arg := range []string{"12-40", "12", "12_3-5", "12[3-5]", "1e-4", "run-2", "1-", "-1", "1-2-3", "1-18446744073709551616"} {
		f.Add(arg)
	}
	f.Fuzz(func(t *testing.T, arg string) {
		_, isRange := parseIDRange(arg)
		if _, err := cmdenv.ParseRef(arg); isRange && err == nil {
			t.Errorf("%q has two meanings", arg)
		}
	})
}

func TestRangeSelectsOwnTasksOnceAndQueuedOnesFirst(t *testing.T) {
	own, foreign := idRange{2, 6}.split([]apitype.Task{
		{ID: 1}, {ID: 2}, {ID: 3, Redacted: true}, {ID: 4, Tenant: work.ModelsTenant}, {ID: 5}, {ID: 6, State: "queued"}, {ID: 7},
	})
	s := selection{args: []string{"5"}, matched: map[uint64]bool{}}
	s.add(slices.Concat(own, own))
	if fmt.Sprint(s.args) != "[6 5 2]" || s.matched[5] || len(foreign) != 2 {
		t.Errorf("got %+v, and %d foreign tasks", s, len(foreign))
	}
}
