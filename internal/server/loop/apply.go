package loop

import (
	"cmp"
	"context"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
)

var errStopped error = work.Unavailablef("the server is stopping: try again when it is back")

// request is an event queued for the loop's goroutine.
type request struct {
	ev        engine.Event
	reply     chan Reply       // nil if the sender does not wait
	submitted *query.Submitted // if set, it is filled in before the reply
}

// Apply passes an event to the engine and waits until the resulting state changes are durable. It returns the ID of the
// task or booking that the event created, if any. Once the event is queued, cancelling ctx has no effect.
func (l *Loop) Apply(ctx context.Context, ev engine.Event) (work.TaskID, error) {
	reply := l.wait(l.send(ctx, ev, nil))
	return reply.Task, reply.Err
}

// Administer is like Apply for an admin's change of quotas or pools. It returns warnings about whom that hurts.
func (l *Loop) Administer(ctx context.Context, change engine.Event) ([]string, error) {
	reply := l.wait(l.send(ctx, engine.AdminChange{Change: change}, nil))
	return reply.Warnings, reply.Err
}

// ApplyAll applies events in order, in as few commits as possible. Each succeeds or fails independently.
func (l *Loop) ApplyAll(ctx context.Context, evs ...engine.Event) (replies []Reply) {
	var pending []chan Reply
	for _, ev := range evs {
		pending = append(pending, l.send(ctx, ev, nil))
	}
	for _, reply := range pending {
		replies = append(replies, l.wait(reply))
	}
	return replies
}

// Submit applies an event that creates a task, and returns that task. A separate query would have to wait
// for the next commit to release the lock, which doubles the latency under load.
func (l *Loop) Submit(ctx context.Context, ev engine.Event) (out query.Submitted, err error) {
	reply := l.wait(l.send(ctx, ev, &out))
	return out, cmp.Or(reply.Err, out.Err)
}

// Ping checks that the loop is processing events.
func (l *Loop) Ping(ctx context.Context) error {
	_, err := l.Apply(ctx, engine.Tick{})
	return err
}

// send queues an event, and returns the channel to pass to wait.
func (l *Loop) send(ctx context.Context, ev engine.Event, submitted *query.Submitted) chan Reply {
	reply := make(chan Reply, 1)
	if l.IsFollower() {
		reply <- Reply{Err: errNotLeader}
		return reply
	}
	select {
	case l.inbox <- request{ev, reply, submitted}:
	case <-l.done: // No reply is needed: wait also sees that the loop has stopped.
	case <-ctx.Done():
		reply <- Reply{Err: ctx.Err()}
	}
	return reply
}

// wait returns the reply to an event, or an error if the loop stops without one.
func (l *Loop) wait(reply chan Reply) Reply {
	select {
	case r := <-reply:
		return r
	case <-l.done:
	}
	if len(reply) > 0 { // It arrived just before the loop stopped.
		return <-reply
	}
	return Reply{Err: cmp.Or(l.Err(), errStopped)}
}

// post queues an event without waiting for its result.
func (l *Loop) post(ctx context.Context, ev engine.Event) {
	select {
	case l.inbox <- request{ev: ev}:
	case <-ctx.Done():
	}
}
