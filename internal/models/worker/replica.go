package worker

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// replica is one engine of a model on this worker. Only the worker's loop touches it.
type replica struct {
	protocol.Status
	want protocol.Engine // the zero value once it is no longer wanted awake or asleep
	run

	failedAt  uint64 // the revision at which it failed; 0 if it did not
	load      usageWatch
	attempt   attempt
	cancel    context.CancelFunc // of the change under way
	onFailure func(error)        // of that change; see operation
	change    int                // counts changes, so that the result of a superseded one is dropped
	changedAt time.Time          // when the last one ended
}

// run is the state that belongs to an engine's process, and moves with it when another model takes it over.
type run struct {
	process *process        // nil while it is cold
	spec    protocol.Engine // what it serves
	ready   bool            // its start is complete
	can     engine.Abilities

	frozen       bool // by SIGSTOP
	checkpointed bool // and its GPU memory is in host memory
	weightsMiB   int64
	roundsPinned bool
	heldMiB      map[schedule.State]int64 // its GPU memory when it last left each state
	missedChecks int
	stall        stallWatch

	adapters adapterSet
}

// attempt is what a start remembers over suspensions and second tries.
type attempt struct {
	spent     time.Duration // before the last suspension
	resumed   time.Time
	suspended bool      // at some time
	greedy    bool      // it ran out of memory with a modest share
	noOffload bool      // it failed with a prefix cache in host memory
	without   []string  // see engine.Setup
	dueAt     time.Time // when it began to wait for a measurement of free memory
	watch     startWatch
	stalled   bool
}

// satisfies reports whether a running engine can stay when e is wanted. Sizes, adapters and the origin of its weights
// are no reason to restart it.
func (r *run) satisfies(e protocol.Engine) bool {
	s := r.spec
	startedAs := r.process.command.Args
	sameCommand := slices.Equal(s.Command, e.Command) || r.reloaded() && slices.Equal(startedAs[:min(len(e.Command), len(startedAs))], e.Command)
	return sameCommand && sameProcess(s, e) && s.Health == e.Health && r.servesLoRA(e.LoRA)
}

// sameProcess reports whether two engines agree in what is fixed when a process starts, apart from the command.
func sameProcess(a, b protocol.Engine) bool {
	return a.Kind == b.Kind && a.Key == b.Key && a.Dir == b.Dir && slices.Equal(a.Env, b.Env) && a.Placement == b.Placement &&
		slices.Equal(a.Secrets, b.Secrets) && reflect.DeepEqual(a.RunAs, b.RunAs)
}

func (r *run) reloaded() bool { return r.spec.Weights != "" }

// servesLoRA reports whether the engine was started with what these adapters need. Fewer slots are only slower.
func (r *run) servesLoRA(lora engine.LoRA) bool {
	has := r.spec.LoRA
	switch {
	case !r.process.kind.Adapters || reflect.DeepEqual(has, lora):
		return true
	case r.process.kind.AdaptersAtStart: // the adapters of its own command must apply again
		return !lora.IsZero() && !slices.ContainsFunc(lora.All, func(a engine.Adapter) bool {
			return !slices.ContainsFunc(has.All, func(b engine.Adapter) bool { return a.Path == b.Path })
		})
	}
	return lora.IsZero() || !has.IsZero() && lora.Rank <= has.Rank
}

// isDue reports whether the replica needs an engine now.
func (r *replica) isDue() bool {
	return r.process == nil && r.want.State == schedule.Awake && (r.failedAt == 0 || r.want.Asked > r.failedAt)
}

// reconcile begins the change that brings a replica closer to its desired state.
func (w *worker) reconcile(r *replica) {
	want := r.want.State
	switch starting := r.process != nil && !r.ready; {
	case r.Changes == schedule.Cold:
		return
	case r.process == nil:
		r.Changes = "" // it may have been waiting for Engine.From
		if r.isDue() {
			w.bringUp(r)
		}
	case want != schedule.Awake && w.isPromised(r):
		return
	case want == "" || !r.satisfies(r.want):
		w.stop(r, nil)
		return
	case starting && want == schedule.Asleep && r.Changes == schedule.Awake:
		w.suspend(r)
	case r.Changes != "":
	case starting && want == schedule.Awake:
		w.resume(r)
	case want == schedule.Awake && r.State == schedule.Asleep:
		w.wake(r)
	case want == schedule.Asleep && r.State == schedule.Awake:
		w.sleep(r)
	case r.State == schedule.Awake:
		w.syncAdapters(r)
		w.checkProgress(r)
	}
	if r.Changes == "" || r.Changes == want || want == schedule.Asleep && r.Changes == schedule.Cold {
		r.Asked = r.want.Asked
	}
}

// operation is a change of state that runs beside the worker's loop.
type operation struct {
	to      schedule.State
	routine bool // a switch that the engine has made before, so that its memory need not be measured
	timeout time.Duration
	do      func(ctx context.Context) error // must not touch the replica
	done    func()                          // in the loop, after success
	failed  func(err error)                 // in the loop; nil stops the engine and reports the failure
}

// begin starts an operation, and supersedes the one under way.
func (w *worker) begin(r *replica, op operation) {
	if r.cancel != nil {
		r.cancel()
	}
	ctx, cancel := context.WithTimeout(context.Background(), op.timeout)
	r.change++
	r.load = usageWatch{}
	w.changes++
	r.Changes = op.to
	r.cancel = cancel
	r.onFailure = op.failed
	change := r.change
	began := time.Now()
	p := r.process
	go func() {
		defer cancel()
		err := op.do(ctx)
		took, s := time.Since(began), sample{}
		if !op.routine {
			s = w.o.measure(context.Background(), p)
		}
		w.post(func() {
			w.record(s)
			switch {
			case r.change != change:
			case err != nil:
				w.handleFailure(r, err)
			default:
				w.complete(r, op, took, s.usage[p])
			}
		})
	}()
}

// complete records that an operation has succeeded.
func (w *worker) complete(r *replica, op operation, took time.Duration, u usage) {
	if r.ready {
		r.heldMiB[r.State] = r.GPUMiB
	}
	r.State = op.to
	r.Changes = ""
	r.Took = took
	r.changedAt = time.Now()
	w.changes++
	if op.routine {
		r.GPUMiB, w.switchedAt = r.heldMiB[op.to], r.changedAt
		op.done()
		return
	}
	r.GPUMiB, r.HostMiB = u.gpuMiB, u.hostMiB
	op.done()
	w.survey()
}

// isRoutine reports whether the engine has slept and woken before. Checkpoints are always measured, because each takes
// host memory anew.
func (r *replica) isRoutine() bool {
	_, hasWoken := r.heldMiB[schedule.Asleep]
	return hasWoken && !r.checkpointed
}

// handleFailure reacts to an error of the change under way, or to the death of the engine.
func (w *worker) handleFailure(r *replica, err error) {
	if r.Changes != "" && r.onFailure != nil {
		r.onFailure(err)
	} else {
		w.stop(r, err)
	}
}

// stop ends an engine. With a cause it has failed, and stays cold until it is asked for again.
func (w *worker) stop(r *replica, cause error) {
	p := r.process
	revision := max(w.want.Revision, 1)
	ready := r.ready
	w.begin(r, operation{
		to: schedule.Cold, timeout: switchTimeout,
		do: func(context.Context) error {
			p.stop(ready) // an engine that is starting has no requests to finish
			return nil
		},
		done: func() {
			spec := r.spec
			r.Status = protocol.Status{Model: r.Model, State: schedule.Cold, Asked: r.Asked, Took: r.Took}
			r.run = run{}
			if cause == nil {
				r.attempt = attempt{}
			} else if ready || !w.retryStart(r, spec, p) {
				r.fail(cause, p.output.clues(), revision)
				p.output.note("%s", cause)
			}
		},
	})
}

// fail records why a replica is cold. The clues are read only after its processes have ended, because an engine may
// log the cause after it has returned an error.
func (r *replica) fail(cause error, c clues, revision uint64) {
	r.Why = cause.Error()
	r.failedAt = revision
	r.attempt = attempt{}
	_, r.Permanent = errors.AsType[permanentError](cause)
	inCause, need := engine.OutOfMemory(r.Why)
	r.OutOfMemory = inCause || c.outOfMemory != ""
	r.NeedKVMiB = cmp.Or(c.needKVMiB, need)
	if r.OutOfMemory && !inCause {
		r.Why = "out of GPU memory: " + c.outOfMemory + "; " + r.Why
	}
}

// status completes the replica's report.
func (w *worker) status(r *replica) protocol.Status {
	s := r.Status
	s.Stalled = r.attempt.stalled
	s.Placement = cmp.Or(r.spec.Placement, r.want.Placement)
	if r.process != nil {
		s.OffloadMiB = r.process.command.OffloadMiB
	}
	if r.ready {
		s.Version, s.Reloads = r.can.Version, r.can.Reloads
		s.RoundsPinned = r.roundsPinned
		s.Sleeps = w.o.Freezes || r.can.Sleeps || w.canCheckpoint(r)
		s.Pauses = w.o.Freezes || r.can.Pauses
		s.Adapters = r.adapters.report(r.want.Adapters)
	}
	return s
}
