package serving

import (
	"slices"
	"sort"

	"github.com/gpupool/gpupool/internal/core/work"
)

// simEvent is a scheduled change on a simulated GPU or engine.
type simEvent struct {
	at         work.Time
	seq        uint64 // insertion order
	gpu        int
	decode     bool       // Aegaeon baseline only: gpu is a decode GPU, not a prefill GPU
	engine     *simEngine // the target in the cluster simulator, which ignores gpu
	generation uint64     // the event is stale once its target has another generation
}

// eventQueue holds future events in time order. It has only a few entries per GPU, so a sorted slice suffices.
type eventQueue struct {
	list    []simEvent
	lastSeq uint64
}

// add schedules an event and returns its sequence number. Simultaneous events keep their insertion order.
func (q *eventQueue) add(x simEvent) uint64 {
	q.lastSeq++
	x.seq = q.lastSeq
	q.list = slices.Insert(q.list, sort.Search(len(q.list), func(i int) bool { return q.list[i].at > x.at }), x)
	return x.seq
}

func (q *eventQueue) pop() (x simEvent) {
	x = q.list[0]
	q.list = q.list[1:]
	return x
}

// next returns the time of the earliest event, or 0 if there is none.
func (q *eventQueue) next() work.Time {
	if len(q.list) == 0 {
		return 0
	}
	return q.list[0].at
}
