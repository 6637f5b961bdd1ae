package sim

import (
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// events are those of one instant. The engine keeps no pointer to an event, so the
// same memory serves the next instant: boxing each would be a quarter of a run's
// garbage.
type events struct {
	list   []engine.Event
	submit []engine.Submit
	carve  []engine.CarveDone
	start  []engine.StartDone
	exit   []engine.ProcessExited
	free   []engine.FreeDone
}

func (e *events) clear() {
	e.list, e.submit, e.carve, e.start, e.exit, e.free = e.list[:0], e.submit[:0], e.carve[:0], e.start[:0], e.exit[:0], e.free[:0]
}

// addEvent stores an event in one of e's buffers and lists it. Earlier pointers stay valid when the
// buffer grows, because they keep the old array.
func addEvent[E any, P interface {
	*E
	engine.Event
}](e *events, buffer *[]E, ev E) P {
	*buffer = append(*buffer, ev)
	stored := P(&(*buffer)[len(*buffer)-1])
	e.list = append(e.list, stored)
	return stored
}

func (e *events) happened(what happening, o work.Owner) {
	switch what {
	case carved:
		addEvent(e, &e.carve, engine.CarveDone{Owner: o})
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
