package engine

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Ann's runs fall between the reviews, which are 15 minutes apart. She uses one or both of her two GPUs.
func TestBookingIsUnusedOnlyIfUnusedThroughout(t *testing.T) {
	for _, gpus := range []int{1, 2} {
		l := newMembersLab(t, 1)
		booking := l.booking("ann", 2, 0)
		booking.Duration = 8 * time.Hour
		l.step(booking)
		for run := range 6 {
			l.pass(l.now.Add(2 * time.Minute))
			l.after(13*time.Minute, "succeeded", l.run(work.Spec{Tenant: "ann", Request: work.Request{GPUs: gpus}}, 5*time.Minute))
			if b := l.e.Bookings(); len(b) != 1 || len(b[0].GPUs) != gpus {
				t.Fatalf("after run %d on %d GPUs, the bookings are %+v", run, gpus, b)
			}
		}
		l.pass(l.now.Add(23 * time.Minute))
		if b := l.e.Bookings(); len(b) > 0 {
			t.Errorf("half an hour after the last run on %d GPUs, the bookings are %+v", gpus, b)
		}
	}
}
