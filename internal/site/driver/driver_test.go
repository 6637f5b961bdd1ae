package driver

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func TestAppendFaultOrdersAndBounds(t *testing.T) {
	at := time.Unix(1000, 0)
	var faults []Fault
	for range 70 {
		faults = AppendFault(faults, Fault{At: at})
	}
	if len(faults) != 64 || faults[0].At.Sub(at) != 6 || faults[63].At.Sub(at) != 69 {
		t.Errorf("want the last 64 faults, a nanosecond apart; got %v", faults)
	}
}

func TestFreedOwnersEvictsTheOldest(t *testing.T) {
	var freed FreedOwners
	for task := range work.TaskID(maxFreedOwners + 2) {
		freed.Add(work.Owner{Task: task})
		freed.Add(work.Owner{Task: task}) // A duplicate takes no slot.
	}
	for task, want := range map[work.TaskID]bool{0: false, 1: false, 2: true, maxFreedOwners + 1: true, maxFreedOwners + 2: false} {
		if got := freed.Has(work.Owner{Task: task}); got != want {
			t.Errorf("Has(task %d) = %t, want %t", task, got, want)
		}
	}
}
