package sim

import (
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// eventBatch holds the engine events of one instant. The engine retains no event, so the buffers are reused.
// Boxing each event would account for a quarter of a run's garbage.
type eventBatch struct {
	list          []engine.Event
	submit        []engine.Submit
	slicesCreated []engine.CreateSlicesDone
	start         []engine.StartDone
	exit          []engine.ProcessExited
	free          []engine.FreeDone
}

func (e *eventBatch) add(ev engine.Event) { e.list = append(e.list, ev) }

func (e *eventBatch) clear() {
	e.list = e.list[:0]
	e.submit = e.submit[:0]
	e.slicesCreated = e.slicesCreated[:0]
	e.start = e.start[:0]
	e.exit = e.exit[:0]
	e.free = e.free[:0]
}

// addEvent appends ev to buffer, which is one of e's typed slices, and appends a pointer to that element to e.list.
// Earlier pointers stay valid when the buffer grows, because they keep the old array alive.
func addEvent[E any, P interface {
	*E
	engine.Event
}](e *eventBatch, buffer *[]E, ev E) P {
	*buffer = append(*buffer, ev)
	stored := P(&(*buffer)[len(*buffer)-1])
	e.add(stored)
	return stored
}

// addReport adds the engine event with which a driver would report the given kind of completion.
func (e *eventBatch) addReport(kind eventKind, o work.Owner) {
	switch kind {
	case slicesCreated:
		addEvent(e, &e.slicesCreated, engine.CreateSlicesDone{Owner: o})
	case started:
		addEvent(e, &e.start, engine.StartDone{Owner: o})
	case exited:
		addEvent(e, &e.exit, engine.ProcessExited{Owner: o})
	case stopped:
		addEvent(e, &e.exit, engine.ProcessExited{Owner: o, Exit: work.Exit{Code: 143, Signal: "SIGTERM"}})
	case freed:
		addEvent(e, &e.free, engine.FreeDone{Owner: o})
	}
}
