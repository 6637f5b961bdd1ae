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
	popped    int          // entries of immediate that were consumed
	added     uint64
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
	carved eventKind = iota
	started
	exited  // the process succeeded
	stopped // the process exited on a stop signal
	freed

	// The remaining kinds go to handleActivityEvent. Where an event can become stale, its owner's Epoch holds the
	// activity's generation.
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

func (a *eventQueue) pending() bool { return len(a.heap) > 0 || a.popped < len(a.immediate) }

// peek returns the earliest event. The queue must not be empty.
func (a *eventQueue) peek() *timedEvent {
	if a.popped < len(a.immediate) && (len(a.heap) == 0 || a.immediate[a.popped].before(&a.heap[0])) {
		return &a.immediate[a.popped]
	}
	return &a.heap[0]
}

func (a *eventQueue) next() work.Time { return a.peek().at }

// add schedules an event and returns its sequence number. now must never decrease between calls.
func (a *eventQueue) add(now work.Time, after time.Duration, kind eventKind, o work.Owner) uint64 {
	a.added++
	x := timedEvent{now.Add(after), a.added, o, kind}
	if after == 0 {
		a.immediate = append(a.immediate, x)
		return x.seq
	}
	a.heap = append(a.heap, x)
	for h, i := a.heap, len(a.heap)-1; i > 0 && h[i].before(&h[(i-1)/2]); i = (i - 1) / 2 {
		h[i], h[(i-1)/2] = h[(i-1)/2], h[i]
	}
	return x.seq
}

func (a *eventQueue) pop() timedEvent {
	first := *a.peek()
	if a.popped < len(a.immediate) && a.immediate[a.popped].seq == first.seq {
		a.popped++
		if a.popped == len(a.immediate) {
			a.immediate = a.immediate[:0]
			a.popped = 0
		}
		return first
	}
	last := len(a.heap) - 1
	x := &a.heap[last]
	i := 0
	for {
		down := 2*i + 1
		if down+1 < last && a.heap[down+1].before(&a.heap[down]) {
			down++
		}
		if down >= last || !a.heap[down].before(x) {
			break
		}
		a.heap[i] = a.heap[down]
		i = down
	}
	a.heap[i] = *x
	a.heap = a.heap[:last]
	return first
}
