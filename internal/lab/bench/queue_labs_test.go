package bench

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func TestLabsLoseNoWork(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	results, err := runLabs(t.Context(), 2, 2, nil)
	if err != nil {
		t.Fatal(err)
	}
	var page strings.Builder
	if err := (&QueueResult{Labs: results, Notes: labNotes()}).Page(false).Write(&page); err != nil {
		t.Fatal(err)
	}
	for _, r := range results {
		if r.Restarts > 0 || r.First == 0 || strings.HasPrefix(r.Policy, policyGpupool) && r.UrgentDelayed > 0 || !strings.Contains(page.String(), r.Policy) {
			t.Errorf("got %+v, want first tasks, no restart, and no delay of an admin's priority", r)
		}
	}
}

// A measure that could not see a delay would flatter every rule.
func TestLabMeasuresFirstTasksThatArePassed(t *testing.T) {
	t.Parallel()
	lab := queueLabs()[0]
	unreserved, err := lab.run(t.Context(), 33, engine.Rules{SortKey: byArrival, Backfill: engine.BackfillAny})
	if err != nil {
		t.Fatal(err)
	}
	strict, err := lab.run(t.Context(), 33, engine.Rules{SortKey: byArrival, Backfill: engine.BackfillNone})
	if err != nil {
		t.Fatal(err)
	}
	if strict.Delayed > 0 || unreserved.Delayed == 0 {
		t.Errorf("later tasks delay %d first ones in strict order, and %d without reservations", strict.Delayed, unreserved.Delayed)
	}
}
