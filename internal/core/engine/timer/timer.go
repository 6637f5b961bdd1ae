// Package timer keeps the engine's deadlines in a heap. Adding or firing one costs O(log n).
//
// Timers are neither cancelled nor stored. The engine checks that a timer is still current when it
// fires, and each component sets its timers again when it is restored.
package timer

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Kind says what a deadline is for. Timers that are due at the same time fire in this order.
type Kind int8

// The kinds of timers. Owner identifies the task, lease or member unless noted.
const (
	TTL               Kind = iota // a queued task may have used up its TTL
	Alloc                         // a lease has not started in time
	Lease                         // an external client has not renewed its lease
	Retry                         // a failed command to a driver or runner is retried
	RunLimit                      // a task has reached its time limit
	ReservationReview             // a reservation is recomputed
	Preempt                       // a queued task may search for victims again
	Idle                          // an idle task may be worth parking (suspending)
	Resize                        // a pool's tasks are considered for resizing; Owner.Member is the pool's number
	PlannedRestart                // an announced restart is due
	QuarantineEnd                 // a GPU's quarantine ends; Owner.Member is the GPU
	Warn                          // a task is warned of its time limit
	Booking                       // a booking (advance reservation) is reviewed; Owner.Task is its ID
	Backoff                       // a task whose allocations failed may be placed again
	RecoveryGraceEnd              // deadlines are enforced again after a server restart
	TTLStopwatches                // the clocks that count queue time against TTLs are started or stopped
	Begin                         // a task's start time has come
	ClaimEnd                      // the next claim of a parked task ends; it has no Owner
	OverrideEnd                   // a temporary quota ends; it has no Owner
	KeptLimitReview               // a team's limit may no longer be kept for a wide task; it has no Owner
)

// Timer is a deadline. Owner says what it applies to, normally a task, a lease or a gang member. The kinds Resize,
// QuarantineEnd and Booking reuse a field of Owner for the number of a pool, a GPU or a booking.
type Timer struct {
	At    work.Time
	Kind  Kind
	Owner work.Owner
}

// Compare defines a total order, so the order in which timers fire does not depend on the order in which they were
// added.
func (t Timer) Compare(u Timer) int {
	if t.At != u.At {
		return cmp.Compare(t.At, u.At)
	}
	return cmp.Or(cmp.Compare(t.Kind, u.Kind), cmp.Compare(t.Owner.Task, u.Owner.Task),
		cmp.Compare(t.Owner.Epoch, u.Owner.Epoch), cmp.Compare(t.Owner.Member, u.Owner.Member))
}

// Heap is a min-heap of timers. It avoids container/heap, which would allocate for each timer.
type Heap struct{ timers []Timer }

// Add sets a timer.
func (q *Heap) Add(at work.Time, kind Kind, o work.Owner) {
	q.timers = append(q.timers, Timer{at, kind, o})
	// Sift the new timer up. The parent of index i is (i-1)/2.
	for h, i := q.timers, len(q.timers)-1; i > 0 && h[i].Compare(h[(i-1)/2]) < 0; i = (i - 1) / 2 {
		h[i], h[(i-1)/2] = h[(i-1)/2], h[i]
	}
}

// Due reports whether a timer is set for now or earlier.
func (q *Heap) Due(now work.Time) bool { return len(q.timers) > 0 && q.timers[0].At <= now }

// All lists the timers, the earliest first and the rest in no order. The caller must not modify them.
func (q *Heap) All() []Timer { return q.timers }

// Pop removes the earliest timer, which must exist.
func (q *Heap) Pop() Timer {
	first, last := q.timers[0], len(q.timers)-1
	q.timers[0] = q.timers[last]
	q.timers = q.timers[:last]
	// Sift the timer that replaced the root down.
	for h, i := q.timers, 0; ; {
		least := i
		for _, child := range [2]int{2*i + 1, 2*i + 2} {
			if child < last && h[child].Compare(h[least]) < 0 {
				least = child
			}
		}
		if least == i {
			return first
		}
		h[i], h[least] = h[least], h[i]
		i = least
	}
}

// Shift follows a step of the clock. The timers of appointments stay.
func (q *Heap) Shift(by time.Duration) {
	for i, t := range q.timers {
		if t.Kind != Booking && t.Kind != Begin && t.Kind != OverrideEnd {
			work.Shift(by, &q.timers[i].At)
		}
	}
	slices.SortFunc(q.timers, Timer.Compare) // A sorted list is a heap.
}
