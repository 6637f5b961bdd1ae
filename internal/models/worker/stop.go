package worker

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// A process that has ended may hold its GPU memory for seconds: its main thread is a zombie while others still close the
// device. An engine is therefore reported as stopped only once NVML shows its memory as free.

const (
	releaseTimeout = 30 * time.Second // After this, what is left counts as another program's.
	releasePoll    = 100 * time.Millisecond
)

// switchError is a failed sleep or takeover. It costs a cold start, but is no failure of the model.
type switchError struct{ error }

// stop ends an engine. A cause other than nil or a switchError marks it as failed, and it then stays cold until the
// server requests it again.
func (w *worker) stop(r *replica, cause error) {
	p, ready, others := r.process, r.ready, w.processes()
	revision := max(w.want.Revision, 1) // At least 1, since a failedRevision of 0 means no failure.
	changes := w.stateChangeCount + 2   // This stop's beginning and end.
	r.pause.abandon()
	var after sample
	w.begin(r, operation{
		to: phase.Cold, timeout: switchTimeout,
		do: func(ctx context.Context) error {
			p.rememberPIDs(append(p.pids(), p.containerPIDs()...)...)
			if ready && cause == nil {
				p.saveDiskCache()
			}
			p.stop(ready) // an engine that is starting has no requests to finish
			if !w.awaitRelease(ctx, r) {
				p.output.note("its GPU memory is still in use %s after its end", releaseTimeout)
			}
			after = w.o.measure(ctx, others...)
			return nil
		},
		done: func() {
			spec := r.spec
			r.Status = protocol.Status{ReplicaName: r.ReplicaName, State: phase.Cold, StateRevision: r.StateRevision, Took: r.Took}
			r.processState = processState{}
			if changes == w.stateChangeCount { // The next start is planned from this report, so it needs the present capacity.
				w.updateCapacity(after)
			}
			switch _, isSwitch := errors.AsType[switchError](cause); {
			case cause == nil:
				r.attempt = attempt{}
			case isSwitch:
				r.attempt, r.SwitchFailure = attempt{}, p.output.explain(cause)
				p.output.note("%s", r.SwitchFailure)
			case ready:
				if p.nextKernels().AreReplaced() { // Some kernels are compiled only for the first request that needs them.
					w.historyOf(spec).fallBack(p)
				}
				r.fail(errors.New(p.output.explain(cause)), p.output.failureLines(), revision)
				p.output.note("%s", cause)
			case !w.prepareRetry(r, spec, p):
				cause := w.historyOf(spec).giveUpFallback(p, cause)
				r.fail(cause, p.output.failureLines(), revision)
				p.output.note("%s", cause)
			}
		},
	})
}

// awaitRelease waits until an engine that has ended holds no GPU memory, or NVML cannot tell. It reports false if that
// takes too long. It runs beside the worker's loop.
func (w *worker) awaitRelease(ctx context.Context, r *replica) bool {
	for deadline := time.Now().Add(releaseTimeout); time.Now().Before(deadline); time.Sleep(releasePoll) {
		devices, holds := w.o.measure(ctx).devices, make(chan bool, 1)
		w.runInLoop(func() {
			holds <- r.process != nil && slices.ContainsFunc(selectDevices(devices, r.spec.Placement), func(d Device) bool { return w.stillHolds(r, d) })
		})
		if !<-holds { // The loop runs for as long as an engine is stopping.
			return true
		}
	}
	return false
}

// stillHolds reports whether a device still has memory of an engine that has ended.
func (w *worker) stillHolds(r *replica, d Device) bool {
	unexplainedMiB := d.UsedMiB - w.foreignMiB[d.ID]
	for pid, mib := range d.ByPID { // map order is irrelevant: any match will do, or else a sum
		if _, own := r.process.pastPIDs.Load(pid); own {
			return true
		}
		if proc.Alive(pid) {
			unexplainedMiB -= mib
		}
	}
	if r.process.named.Load() || w.limitMiB() > 0 || d.Unified {
		return false
	}

	// NVML has never named its processes (see infer.go), so look for memory that nobody else accounts for.
	for _, x := range w.replicas { // map order is irrelevant: a sum
		if x == r || x.process == nil || x.process.named.Load() || !isOn(d, w.lastSample.devices, x.spec.Placement) {
			continue
		}
		if x.ChangingTo == phase.Awake {
			unexplainedMiB -= cmp.Or(x.want.GPUMiB, d.TotalMiB)
		} else {
			unexplainedMiB -= x.GPUMiB
		}
	}
	return unexplainedMiB > max(r.GPUMiB/2, maxAsleepMiB)
}

// fail records why a replica is cold. logged holds the error lines from the engine's output. Collect them only after
// its processes have ended, because an engine may log the cause after it has returned an error.
func (r *replica) fail(cause error, logged failureLines, revision uint64) {
	r.Failure = cause.Error()
	r.failedRevision = revision
	r.attempt = attempt{}
	_, r.FailureIsPermanent = errors.AsType[permanentError](cause)
	causeIsOOM, need := engine.OutOfMemory(r.Failure)
	r.OutOfMemory = causeIsOOM || logged.outOfMemory != ""
	r.NeedKVMiB = cmp.Or(logged.needKVMiB, need)
	r.FitTokens = logged.fitTokens
	if r.OutOfMemory && !causeIsOOM {
		r.Failure = "out of GPU memory: " + logged.outOfMemory + "; " + r.Failure
	}
}
