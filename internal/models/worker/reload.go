package worker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// A takeover avoids a cold start: one model's replica reuses the running engine process of another (the donor), and
// loads its own weights into it. The donor becomes cold, which means that it has no process.
//
// All of processState moves to the new replica. What describes the process stays as it is: its abilities, its port, its
// KV cache and its API key. What describes the donor's weights is reset: their files, their memory, their sleeps and
// their checks. A new field of processState belongs to one of those two groups.

// canTakeOver reports whether the donor's running engine could serve e by loading e's weights. The scheduler has
// already checked that the two models have the same architecture and tokenizer.
func canTakeOver(e protocol.Engine, donor *replica) bool {
	if !donor.ready || !donor.abilities.CanReloadWeights {
		return false
	}
	donorSpec, kind := donor.spec, donor.process.kind
	return sameProcess(donorSpec, e) && e.LoRA.IsZero() &&
		kind.Options(donorSpec.Command, donorSpec.Env).EngineSharingKey == kind.Options(e.Command, e.Env).EngineSharingKey
}

// hasPendingTakeover reports whether another replica is about to take over this one's engine, which must be left as it
// is.
func (w *worker) hasPendingTakeover(donor *replica) bool {
	for _, r := range w.replicas { // map order is irrelevant: any match will do
		if r.needsStart() && r.want.ReloadFrom == donor.ReplicaName && canTakeOver(r.want, donor) {
			return true
		}
	}
	return false
}

// takeOver moves the donor's engine to r and loads r's weights into it. If that fails the weights are in an unknown
// state, so the engine is stopped and r starts cold.
func (w *worker) takeOver(r, donor *replica) {
	// A fast loader needs the place of the KV cache, so it loads into a sleeping engine, and the default one into an
	// awake one. Prepare that first, from the donor's process state, which is cleared below.
	loadsAsleep := donor.process.hasFastLoader() && !w.o.FakeGPUs
	prepare := func(context.Context) error { return nil }
	switch {
	case loadsAsleep && donor.State == phase.Awake:
		prepare = w.sleeper(donor, true /* toDisk */)
	case !loadsAsleep && donor.State == phase.Asleep:
		prepare = w.waker(donor)
	}

	// Move the process to r, and leave the donor cold.
	donor.pause.abandon()
	donor.pause = pauseWatch{}
	r.processState = donor.processState
	r.Port = donor.Port
	r.KVMiB = donor.KVMiB
	// The process requires the API key of its original model, even after several takeovers.
	r.StartedAs = cmp.Or(donor.StartedAs, event.ModelOf(donor.ReplicaName))
	donor.Status = protocol.Status{ReplicaName: donor.ReplicaName, State: phase.Cold, StateRevision: donor.want.StateRevision}
	donor.processState = processState{}

	// Reset what described the donor's weights. r.want is the server's desired state; r.spec is what the process serves,
	// which so far is the donor's model.
	p := r.process
	clear(r.gpuMiBByState) // Other weights may take other memory.
	r.spec = r.want
	files := &weightFiles{spec: r.want}
	r.files, r.frozen, r.sleptToDisk = files, false, false         // The load below leaves the engine awake.
	r.stall, r.wakesSinceLoad, r.triedLoader = stallWatch{}, 0, "" // These count from the last load.
	r.spec.Weights = cmp.Or(r.want.Weights, p.kind.Options(r.want.Command, r.want.Env).Source)
	p.output.rename(r.ReplicaName)

	// Wake the engine and load the weights, outside the worker's loop.
	weights, abilities, past := r.spec.Weights, r.abilities, w.historyOf(r.spec)
	load := func(ctx context.Context) error { return p.kind.Reload(ctx, p.client, weights) }
	if loadsAsleep {
		load = w.diskWaker(r, weights)
	}
	answer := past.answer
	if answer.IsZero() && r.answer.HasLogprobs() {
		// The model has never run here, but fine-tunes nearly always agree on the probe. One that does not starts cold
		// once, which records its own answer.
		answer = r.answer
	}
	verify := r.verifier(answer)
	r.checkedAt = time.Time{} // These weights have not been through a sleep.
	w.begin(r, operation{
		to: phase.Awake, timeout: cmp.Or(r.want.StartTimeout, event.DefaultStartTimeout),
		do: func(ctx context.Context) error {
			if err := prepare(ctx); err != nil {
				return err
			}
			_ = files.check() // This records them.
			return load(ctx)
		},
		verify: func(ctx context.Context) (err error) {
			if err = verify(ctx); err == nil {
				answer, err = p.probe(ctx, abilities)
			}
			return err
		},
		done: func() {
			r.answer = answer
			p.output.clearFailureLines() // The engine works, so errors that it logged earlier must not explain a later failure.
		},
		failed: func(err error) {
			r.reloadMismatched = errors.Is(err, errMismatch)
			if loadsAsleep && errors.Is(err, errReload) {
				past.giveUpLoader(p, p.output.explain(err))
			}
			w.stop(r, switchError{fmt.Errorf("cannot load its weights into a running engine, so it starts cold: %w", err)})
		},
	})
}
