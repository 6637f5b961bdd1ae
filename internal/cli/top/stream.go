package top

import (
	"context"

	tea "charm.land/bubbletea/v2"

	"github.com/gpupool/gpupool/client/apitype"
)

// maxEventBatch limits the events in one message, so that the screen does not jump.
const maxEventBatch = 256

// stream receives events in a background goroutine.
type stream struct {
	ch   chan apitype.Event
	stop context.CancelFunc
}

// eventMsg is a batch of events from one stream.
type eventMsg struct {
	stream *stream
	events []apitype.Event
	ended  bool
}

// follow streams the events after a sequence number, or all retained ones if after is 0. A task of 0 means all tasks.
func (m *model) follow(task, after uint64) *stream {
	ctx, cancel := context.WithCancel(m.ctx)
	s := &stream{ch: make(chan apitype.Event, maxEventBatch), stop: cancel}
	src := m.opts.Source
	go func() {
		defer close(s.ch)
		defer cancel()
		for ev, err := range src.Events(ctx, task, after) {
			if err != nil {
				return // The next refresh reports the error.
			}
			select {
			case s.ch <- ev:
			case <-ctx.Done():
				return
			}
		}
	}()
	return s
}

// next blocks for one event, and returns it with any others that are buffered.
func (s *stream) next() tea.Msg {
	msg := eventMsg{stream: s}
	ev, ok := <-s.ch
	for ok {
		msg.events = append(msg.events, ev)
		if len(msg.events) == maxEventBatch {
			return msg
		}
		select {
		case ev, ok = <-s.ch:
		default:
			return msg
		}
	}
	msg.ended = true
	return msg
}
