package sim

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// eventQueue orders future events by time, then by insertion. It is the simulator's hot path, so the heap is
// hand-written (container/heap would box each entry) and entries hold no pointers. Nearly half of all events are
// due immediately, and bypass the heap through a FIFO.
type eventQueue struct {
	heap      []timedEvent
	immediate []timedEvent // the FIFO
	popped    int          // number of entries of immediate that were already popped
	lastSeq   uint64
}

// timedEvent is a future event for one task member.
type timedEvent struct {
	at    work.Time
	seq   uint64
	owner work.Owner
	kind  eventKind
}

type eventKind uint8

const (
	slicesCreated eventKind = iota
	started
	exited  // the process succeeded
	stopped // the process exited on a stop signal
	freed   // the GPU slices were released

	// The kinds above go straight to the engine. Those below go to handleActivityEvent, which simulates a task's
	// requests and phases (its activity). For kinds that can become stale, owner.Epoch holds the activity's generation
	// number instead of a lease epoch, so that outdated events can be dropped.
	loaded // the task is ready to serve or compute
	requestArrived
	requestServed
	idleCheck // sample the task if it is still idle
	phaseEnded
	wakeNeeded // the task was suspended with requests pending
	lifetimeEnded
	idleScan // sample all idle tasks
	workDone // see taskProgress
	suspended
	resumed
	resized

	firstActivityKind = loaded
)

func (a *timedEvent) before(b *timedEvent) bool { return a.at < b.at || a.at == b.at && a.seq < b.seq }

func (q *eventQueue) pending() bool { return len(q.heap) > 0 || q.popped < len(q.immediate) }

// peek returns the earliest event. The queue must not be empty.
func (q *eventQueue) peek() *timedEvent {
	if q.popped < len(q.immediate) && (len(q.heap) == 0 || q.immediate[q.popped].before(&q.heap[0])) {
		return &q.immediate[q.popped]
	}
	return &q.heap[0]
}

func (q *eventQueue) nextTime() work.Time { return q.peek().at }

// add schedules an event and returns its sequence number. now must never decrease between calls.
func (q *eventQueue) add(now work.Time, after time.Duration, kind eventKind, o work.Owner) uint64 {
	q.lastSeq++
	x := timedEvent{now.Add(after), q.lastSeq, o, kind}
	if after == 0 {
		q.immediate = append(q.immediate, x)
		return x.seq
	}
	q.heap = append(q.heap, x)
	// Sift the new entry up. The parent of entry i is (i-1)/2.
	for h, i := q.heap, len(q.heap)-1; i > 0 && h[i].before(&h[(i-1)/2]); i = (i - 1) / 2 {
		h[i], h[(i-1)/2] = h[(i-1)/2], h[i]
	}
	return x.seq
}

func (q *eventQueue) pop() timedEvent {
	first := *q.peek()
	if q.popped < len(q.immediate) && q.immediate[q.popped].seq == first.seq {
		q.popped++
		if q.popped == len(q.immediate) {
			q.immediate = q.immediate[:0]
			q.popped = 0
		}
		return first
	}
	// Remove the heap's root, and sift the last entry down from there.
	last := len(q.heap) - 1
	displaced := &q.heap[last]
	i := 0
	for {
		child := 2*i + 1
		if child+1 < last && q.heap[child+1].before(&q.heap[child]) {
			child++
		}
		if child >= last || !q.heap[child].before(displaced) {
			break
		}
		q.heap[i] = q.heap[child]
		i = child
	}
	q.heap[i] = *displaced
	q.heap = q.heap[:last]
	return first
}
