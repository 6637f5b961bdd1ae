package loop

import (
	"cmp"
	"context"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
)

var errStopped error = work.Errorf(work.CodeUnavailable, "the server is stopping: try again when it is back")

// request is an event on its way to the writer.
type request struct {
	ev        engine.Event
	reply     chan Reply       // nil if the sender does not wait
	submitted *query.Submitted // if set, it is filled in before the reply
}

// Do passes an event to the engine and waits until its facts are durable. It returns the ID of the task or
// booking that the event created, if any. Once the event is queued, cancelling ctx has no effect.
func (h *Host) Do(ctx context.Context, ev engine.Event) (work.TaskID, error) {
	reply := h.wait(h.send(ctx, ev, nil))
	return reply.Task, reply.Err
}

// DoAll applies events in order, in as few commits as possible. Each succeeds or fails independently.
func (h *Host) DoAll(ctx context.Context, evs ...engine.Event) (replies []Reply) {
	var pending []chan Reply
	for _, ev := range evs {
		pending = append(pending, h.send(ctx, ev, nil))
	}
	for _, reply := range pending {
		replies = append(replies, h.wait(reply))
	}
	return replies
}

// Submit applies an event that creates a task, and returns that task. A separate query would have to wait
// for the next commit to release the lock, which doubles the latency under load.
func (h *Host) Submit(ctx context.Context, ev engine.Event) (out query.Submitted, err error) {
	reply := h.wait(h.send(ctx, ev, &out))
	return out, cmp.Or(reply.Err, out.Err)
}

// Ping checks that the loop is processing events.
func (h *Host) Ping(ctx context.Context) error {
	_, err := h.Do(ctx, engine.Tick{})
	return err
}

// send queues an event, and returns the channel to pass to wait.
func (h *Host) send(ctx context.Context, ev engine.Event, submitted *query.Submitted) chan Reply {
	reply := make(chan Reply, 1)
	if h.Follows() {
		reply <- Reply{Err: errFollows}
		return reply
	}
	select {
	case h.inbox <- request{ev, reply, submitted}:
	case <-h.done:
	case <-ctx.Done():
		reply <- Reply{Err: ctx.Err()}
	}
	return reply
}

// wait returns the reply to an event, or an error if the loop stops without one.
func (h *Host) wait(reply chan Reply) Reply {
	select {
	case r := <-reply:
		return r
	case <-h.done:
	}
	if len(reply) > 0 { // It arrived just before the loop stopped.
		return <-reply
	}
	return Reply{Err: cmp.Or(h.Err(), errStopped)}
}

// post queues an event without waiting for its result.
func (h *Host) post(ctx context.Context, ev engine.Event) {
	select {
	case h.inbox <- request{ev: ev}:
	case <-ctx.Done():
	}
}
