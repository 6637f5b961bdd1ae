package api

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/events"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// kindGap marks a placeholder for events that are no longer retained.
const kindGap = "gap"

// eventBufferBytes is how much a stream collects before it writes, however many events its client has missed.
const eventBufferBytes = 64 << 10

// eventAPI streams events.
type eventAPI struct{ *authenticator }

func (s *eventAPI) routes() {
	register(s.group("events"), op{
		id:         "events",
		route:      "GET /v1/events",
		streamType: "text/event-stream",
		summary:    "Stream events",
		description: "Server-sent events: id is the sequence number, event is the kind, and data is an Event. " +
			"The kind gap means that some requested events are no longer retained.",
	}, s.events)

	// huma publishes only the schemas that something refers to.
	document := s.api.OpenAPI()
	data := document.Components.Schemas.Schema(reflect.TypeFor[apitype.Event](), true, "Event")
	document.Paths["/v1/events"].Get.Responses["200"].Content["text/event-stream"].Extensions = map[string]any{"x-data-schema": data}
}

type eventQuery struct {
	After  string      `query:"after" format:"cursor" maxLength:"20" doc:"Resume after this sequence number, as far as events are retained; default: from now"`
	Last   string      `header:"Last-Event-ID" maxLength:"20" doc:"Like after, and takes precedence; sent by reconnecting clients"`
	Task   work.TaskID `query:"task" doc:"Only this task's events"`
	Follow bool        `query:"follow" default:"true" doc:"Keep streaming new events; if false, the response ends after the past ones"`
}

// after returns the sequence number to resume after.
func (q *eventQuery) after(latest uint64) (uint64, error) {
	text := cmp.Or(q.Last, q.After)
	if text == "" {
		return latest, nil
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, work.Invalidf("invalid event number %q: expected the id of an earlier event", text)
	}
	return n, nil
}

func (s *eventAPI) events(ctx context.Context, in *eventQuery) (*huma.StreamResponse, error) {
	after, err := in.after(s.Loop.LastEvent())
	if err != nil {
		return nil, err
	}
	if in.Task > 0 {
		if _, err := s.taskStatus(ctx, in.Task); err != nil {
			return nil, err
		}
	}
	return streamTo("text/event-stream", func(w stream) error {
		es := &eventStream{s: s, c: callerFrom(ctx), task: in.Task, out: w, seen: after}
		return es.run(ctx, in.Follow)
	}), nil
}

// eventStream sends events to one client.
type eventStream struct {
	s    *eventAPI
	c    caller
	task work.TaskID // 0 selects all tasks
	out  stream
	seen uint64 // sequence number of the last event sent or filtered out
	buf  bytes.Buffer
}

// run sends the retained events and, if follow is set, new ones until the client disconnects, its token is
// revoked or the loop stops. The client can always reconnect and resume.
func (es *eventStream) run(ctx context.Context, follow bool) error {
	keepalive := time.NewTicker(heartbeatInterval)
	defer keepalive.Stop()
	sendEmpty := true // Send even without events: at the start, and as a keepalive.
	for {
		update := es.s.Loop.Watch(es.seen)
		if update.After > es.seen { // Some unseen events are no longer retained.
			es.writeGap(update.After)
		}
		for _, ev := range update.Events {
			es.add(ev)
			if es.buf.Len() >= eventBufferBytes {
				if err := es.flush(); err != nil {
					return err
				}
			}
		}
		es.seen = update.Last
		if sendEmpty || es.buf.Len() > 0 {
			if err := es.send(); err != nil {
				return err
			}
		}
		if !follow || update.Changed == nil { // Changed is nil once the loop has stopped.
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-keepalive.C:
			if !es.s.stillValid(es.c) {
				return nil
			}
			sendEmpty = true
		case <-update.Changed:
			sendEmpty = false
		}
	}
}

// add buffers an event if it passes the client's filter and permissions.
func (es *eventStream) add(ev loop.Event) {
	filteredOut := es.task > 0 && ev.Task != es.task
	// A tenant sees only the events of its tasks and bookings, and none of a removed tenant that had its name.
	isInherited := ev.Task != 0 && ev.Task <= es.s.Loop.Auth().TenantsBegan[ev.Tenant]
	isOwn := ev.Tenant != "" && es.c.owns(ev.Tenant) && !isInherited
	forbidden := !es.c.seesAllTenants() && !isOwn
	if filteredOut || forbidden {
		return
	}
	es.write(events.Of(ev.Seq, ev.At, redactFact(ev.Fact, es.c), ev.Tenant))
}

// writeGap reports that the events up to last are no longer retained.
func (es *eventStream) writeGap(last uint64) {
	text := fmt.Sprintf("events %d to %d are no longer retained", es.seen+1, last)
	es.write(apitype.Event{Seq: last, At: time.Now().UTC(), Kind: kindGap, Text: text, Fact: map[string]string{"message": text}})
}

func (es *eventStream) write(ev apitype.Event) {
	data, err := json.Marshal(ev)
	if err != nil {
		es.s.Log.Error("cannot write an event", "seq", ev.Seq, "err", err)
		return
	}
	fmt.Fprintf(&es.buf, "id: %d\nevent: %s\ndata: %s\n\n", ev.Seq, ev.Kind, data)
}

// send flushes the buffer. It appends the current position, so that a client that reconnects skips events that
// were filtered out.
func (es *eventStream) send() error {
	fmt.Fprintf(&es.buf, ": \nid: %d\n\n", es.seen)
	return es.flush()
}

func (es *eventStream) flush() error {
	_, err := es.out.Write(es.buf.Bytes())
	es.buf.Reset()
	return err
}

// redactFact hides the IDs of preemption victims and preemptors in a fact (a journaled state change), because they may
// belong to other tenants. Callers who see all tenants get the fact unchanged.
func redactFact(f engine.Fact, c caller) engine.Fact {
	if c.seesAllTenants() {
		return f
	}
	switch f := f.(type) {
	case engine.ReservationSet:
		f.ReclaimVictims, f.OtherVictims = nil, nil
		f.Before = 0
		return f
	case engine.Suspending:
		f.Preemptor = 0
		return f
	case engine.ReleaseRequested:
		f.Preemptor = 0
		return f
	case engine.RestartPlanned:
		f.PlannedRestart.Preemptor = 0
		return f
	default:
		return f
	}
}
