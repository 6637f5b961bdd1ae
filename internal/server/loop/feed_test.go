package loop

import (
	"errors"
	"testing"
)

// A waiter whose buffer overflowed subscribes again, and one whose host has ended is told so.
func TestAwaitOnFullBuffer(t *testing.T) {
	never := func(Event) (bool, error) { return false, nil }
	next := make(chan Event, 1)
	next <- Event{Seq: 1, Task: 1}
	close(next)
	if missed, err := awaitOn(t.Context(), next, never); !missed || err != nil {
		t.Errorf("closed after an event: missed %v, %v", missed, err)
	}
	if missed, err := awaitOn(t.Context(), next, never); missed || !errors.Is(err, errStopped) {
		t.Errorf("closed from the start: missed %v, %v", missed, err)
	}
}
