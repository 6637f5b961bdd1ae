package storm

import (
	"errors"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// request is one submission and the replies that its client received.
type request struct {
	spec           work.Spec
	marker         string      // a unique marker, used as the command's last argument
	firstTask      work.TaskID // the first acknowledged task ID; 0 = none
	size           int         // number of tasks: more than 1 for an array
	outcomeUnknown bool        // the server crashed before replying, so the client must retry
	refused        bool
	purged         bool                 // retention has dropped its first task, so its idempotency key may be reused
	cancelled      map[work.TaskID]bool // acknowledged cancellations
}

// clients records every acknowledgement, to check it against the server's state.
type clients struct {
	requests []*request
	byTask   map[work.TaskID]*request
	tasks    []work.TaskID // acknowledged, in order
}

// submit sends a request and records the reply.
func (w *world) submit(r *request) {
	w.apply(call{engine.Submit{Spec: r.spec}, func(x loop.Reply) { w.recordSubmitReply(r, x) }})
}

// recordSubmitReply records the tasks that a reply acknowledges. A retry of an acknowledged request must return the
// same task, unless retention has dropped it. A rejection or another task breaks idempotency, and fails the run with a
// violation of the kind "doubled".
func (w *world) recordSubmitReply(r *request, reply loop.Reply) {
	var replyErr *work.Error
	switch {
	case errors.As(reply.Err, &replyErr) && replyErr.Code == work.CodeUnavailable:
		r.outcomeUnknown = true
		return
	case reply.Err != nil && r.firstTask != 0 && !r.purged:
		fail("doubled", "the key of request %s was answered with %v", r.marker, reply.Err)
	case reply.Err != nil:
		if r.firstTask == 0 {
			r.refused = true
		}
		return
	case r.firstTask == reply.Task: // A retry was correctly deduplicated.
		return
	case r.firstTask != 0 && !r.purged:
		fail("doubled", "request %s with key %s was acknowledged as task %d, and again as task %d",
			r.marker, r.spec.IdempotencyKey, r.firstTask, reply.Task)
	}
	r.firstTask = reply.Task
	r.outcomeUnknown = false
	r.purged = false
	r.cancelled = map[work.TaskID]bool{}
	for i := range r.size {
		id := reply.Task + work.TaskID(i)
		w.clients.byTask[id] = r
		w.clients.tasks = append(w.clients.tasks, id)
	}
}

func (w *world) newRequest() *request {
	r := &request{marker: fmt.Sprint("r", len(w.clients.requests)), size: 1}
	r.spec = w.randomSpec(r.marker)
	if r.spec.Array != nil {
		r.size = r.spec.Array.Size()
	}
	w.clients.requests = append(w.clients.requests, r)
	return r
}

// retry resends a request that has an idempotency key, preferably one whose outcome is unknown.
func (w *world) retry() {
	var retryable, unanswered []*request
	for _, r := range w.clients.requests {
		if r.spec.IdempotencyKey == "" || r.refused || r.purged {
			continue
		}
		retryable = append(retryable, r)
		if r.outcomeUnknown {
			unanswered = append(unanswered, r)
		}
	}
	switch {
	case len(unanswered) > 0 && w.chance(80):
		w.recordFault("client_retry_unsure")
		w.submit(pick(w, unanswered...))
	case len(retryable) > 0:
		w.recordFault("client_retry")
		w.submit(pick(w, retryable...))
	}
}

// randomTask picks an acknowledged task, usually a recent one.
func (w *world) randomTask() (work.TaskID, bool) {
	known := w.clients.tasks
	if len(known) == 0 {
		return 0, false
	}
	if n := len(known); n > 8 && w.chance(80) {
		known = known[n-8:]
	}
	return pick(w, known...), true
}

func (w *world) cancel() {
	id, ok := w.randomTask()
	if !ok {
		return
	}
	w.apply(call{engine.Cancel{Task: id, By: "ann"}, func(x loop.Reply) {
		if x.Err == nil {
			w.clients.byTask[id].cancelled[id] = true
		}
	}})
}

// renewOrRelease renews or releases an external lease, possibly with a stale epoch. An external lease holds GPUs for
// a client that runs its own process. The epoch numbers a task's leases from 1.
func (w *world) renewOrRelease() {
	id, ok := w.randomTask()
	if !ok {
		return
	}
	for _, x := range slices.Backward(w.clients.tasks) { // Prefer a task that is an external lease.
		if w.clients.byTask[x].spec.IsExternalLease() && w.chance(70) {
			id = x
			break
		}
	}
	epoch := uint32(w.rng.IntN(3))
	w.applyEventNow(pick[engine.Event](w, engine.Renew{Task: id, Epoch: 1}, engine.Renew{Task: id, Epoch: epoch},
		engine.Release{Task: id, Epoch: epoch}))
}

// controlTask applies a random operation to a task, usually one whose state allows it.
func (w *world) controlTask() {
	// pick chooses uniformly, so repeating an operation makes it more likely.
	ops := []int{opHold, opRelease, opCheckpoint, opPreempt, opWake, opPark}
	if w.plan.profile.idleTasks {
		ops = []int{opRelease, opCheckpoint, opWake, opWake, opPark, opPark, opPark}
	}
	if w.plan.profile.resizableTasks {
		ops = append(ops, opResize, opResize, opResize, opResize)
	}
	op := pick(w, ops...)
	id, ok := w.randomTask()
	if eligible := w.eligibleTasks(op); len(eligible) > 0 && w.chance(85) {
		id, ok = pick(w, eligible...), true
	}
	if !ok {
		return
	}
	ev := []engine.Event{
		opHold:       engine.Hold{Task: id, On: true, By: "ann"},
		opRelease:    engine.Hold{Task: id, By: "ann"},
		opCheckpoint: engine.Checkpoint{Task: id},
		opPreempt:    engine.Requeue{Task: id, By: "ann"},
		opWake:       engine.Wake{Task: id, By: "ann"},
		opPark:       engine.Park{Task: id, By: "ann"},
		opResize:     engine.Resize{Task: id, Milli: pick(w, 0, 400, 500, 1000, 2000, 3000), By: "ann"},
	}[op]
	w.applyEventNow(ev)
}

// The operations of controlTask.
const (
	opHold    = iota
	opRelease // ends a hold
	opCheckpoint
	opPreempt
	opWake // resumes a parked task
	opPark // suspends a task and lends out its GPUs
	opResize
)

// eligibleTasks returns the tasks whose state allows an operation.
func (w *world) eligibleTasks(op int) (out []work.TaskID) {
	for _, t := range w.engine().Tasks() {
		eligible := t.IsRunning()
		switch op {
		case opHold:
			eligible = t.IsQueued() && !t.OnHold
		case opRelease:
			eligible = t.OnHold
		case opWake: // A task can be woken once it is parked, or while it is still being suspended.
			eligible = t.IsParked() || eligible && t.Lease() != nil && t.Lease().Parts[0].Phase == engine.PhaseSuspending
		}
		if eligible {
			out = append(out, t.ID)
		}
	}
	return out
}

// reconfigure changes pools, tenants or modes.
func (w *world) reconfigure() {
	if w.chance(20) { // An operator cordons, drains or uncordons a GPU.
		es := w.engine()
		if n := len(es.GPUs()); n > 0 {
			w.applyEventNow(engine.SetGPUVerdict{
				GPU:    w.rng.IntN(n),
				Action: pick(w, gpu.VerdictNone, gpu.VerdictNone, gpu.VerdictCordon, gpu.VerdictDrain),
				Reason: "looks odd",
				By:     "ann",
			})
			return
		}
	}
	w.recordFault("config_change")
	if w.plan.profile.teams && w.chance(70) {
		w.applyEventNow(engine.AdminChange{Change: w.randomTeamChange()})
		return
	}
	pools := w.randomPools()
	w.applyEventNow(pick[engine.Event](w,
		engine.SetPools{Pools: pools},
		engine.SetPools{Pools: pools[:1]},
		engine.SetTenant{Tenant: w.randomTenant("b")},
		engine.SetTenant{Tenant: w.randomTenant("c")},
		engine.RemoveTenant{Name: "c"},
		engine.SetMode{
			Pool: pick(w, "main", "rest"),
			Mode: pick(w, work.Dynamic, work.Dynamic, work.Static, work.Shadow),
			By:   "ann",
		}))
}
