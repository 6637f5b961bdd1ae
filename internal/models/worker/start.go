package worker

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// bringUp gives an engine process to a cold replica, one that has none. If Engine.ReloadFrom names another replica (the
// donor), it tries a takeover: r gets the donor's running process and loads its own weights into it. Otherwise it
// starts a new process.
func (w *worker) bringUp(r *replica) {
	r.Failure = ""
	r.FailureIsPermanent = false
	r.OutOfMemory = false
	r.NeedKVMiB = 0
	r.FitTokens = 0
	r.failedRevision = 0
	if h := w.historyOf(r.want); r.want.ReloadFrom == "" && !r.reloadMismatched && h.apiKey != r.want.APIKey {
		*h = history{apiKey: r.want.APIKey}
	}
	donor := w.replicas[r.want.ReloadFrom]
	switch {
	case donor == nil || donor.process == nil || donor.want.State == phase.Awake: // No process is available.
		w.start(r)
	case donor.ChangingTo == "" && canTakeOver(r.want, donor):
		w.takeOver(r, donor)
	default:
		// The donor is changing state or is incompatible, and holds the memory that r needs. Wait for a later
		// reconcile, and stop the donor if it is incompatible.
		r.ChangingTo = phase.Awake
		if donor.ChangingTo != phase.Cold && !canTakeOver(r.want, donor) {
			w.stop(donor, nil)
		}
	}
}

// start launches a new engine process for r. If free memory must first settle or be measured, it returns, and a later
// reconcile calls it again.
func (w *worker) start(r *replica) {
	r.attempt.requestedAt = cmp.Or(r.attempt.requestedAt, time.Now())
	if w.hasUnsettledNeighbour(r) && w.profilesMemory(r.want) && time.Since(r.attempt.requestedAt) < releaseTimeout {
		r.ChangingTo, r.attempt.memoryWaitSince = phase.Awake, time.Time{}
		return
	}
	r.attempt.memoryWaitSince = cmp.Or(r.attempt.memoryWaitSince, time.Now())
	// The memory sample is stale if it predates both the last unmeasured sleep or wake and the request for this start.
	sampleIsStale := w.lastSample.began.Before(w.lastUnmeasuredSwitchAt) && w.lastSample.began.Before(r.attempt.memoryWaitSince)
	if sampleIsStale {
		r.ChangingTo = phase.Awake // Measure first: sizing needs the free memory, which a sleep or wake has changed.
		w.measureInBackground()
		return
	}

	e := r.want
	if r.attempt.noOffload || w.failedPause(e).Failed() { // The cache may be what damaged the answers.
		e.OffloadMiB = 0
	}
	rejected := slices.Concat(w.unsupported[commandKey(e)], r.attempt.rejectedOptions)
	setup := engine.Setup{
		Key:             e.APIKey,
		Memory:          w.memoryFor(e, r.attempt.useMaxBudget),
		LoRA:            e.LoRA,
		FakeGPU:         w.o.FakeGPUs,
		NoSleep:         r.attempt.noSleep || !w.maySleep(e),
		CopyOnce:        w.copyOnceFailure(e) == "",
		DefaultLoader:   cmp.Or(r.attempt.loaderFailure, w.historyOf(e).loaderFailure) != "",
		MaxSequences:    w.historyOf(e).maxSequences,
		RejectedOptions: rejected,
		ContextLimit:    e.ContextLimit,
		Fallbacks:       w.fallbacks(e),
		HostFreeMiB:     w.compilersMiB(e),
		OffloadMiB:      e.OffloadMiB,
		Version:         w.versions[commandKey(e)],
	}
	w.beginLaunch(r, e, setup, func(p *process) { w.adopt(r, e, p, rejected) })
}

// adopt gives r the process that was launched for e without the rejected options, and waits for it to become ready.
func (w *worker) adopt(r *replica, e protocol.Engine, p *process, rejected []string) {
	if e.ContextLimit > 0 {
		p.output.note("its context is cut to %d tokens, because the KV cache that its engine asked for does not fit", e.ContextLimit)
	}
	p.client.NoLogprobs = w.historyOf(e).noLogprobs
	e.Weights = "" // In r.spec, Weights is set only after a reload.
	r.processState = processState{process: p, spec: e, gpuMiBByState: map[phase.State]int64{}, inferredMiB: map[inferredKey]int64{}}
	r.files = &weightFiles{spec: e}
	r.KVMiB = e.KVMiB
	r.roundsUpPinnedMemory = slices.Contains(rejected, engine.PinnedMemoryRoundingOption)
	if r.roundsUpPinnedMemory {
		p.output.note("warning: PyTorch before 2.13 rounds up pinned memory, so twice the weights are booked in host memory: " +
			"upgrade vLLM to keep more models asleep")
	}

	w.recordKeyOwner(r)
	go w.watchExit(p)
	w.resumeAndAwaitReady(r)
}

// recordKeyOwner lets the server know which API key a new engine expects. That is normally the model's own key. But if
// the engine was meant to take over another model's process and had to be started instead, it was given that model's
// key. StartedAs then names that model.
func (w *worker) recordKeyOwner(r *replica) {
	model := event.ModelOf(r.spec.ReplicaName)
	if owner := w.keyOwners[r.spec.APIKey]; owner != "" && owner != model {
		r.StartedAs = owner
	} else {
		w.keyOwners[r.spec.APIKey] = model
	}
}

// watchExit treats the exit of p as a failure, unless the engine is being stopped. Another replica may have taken the
// process over by then, so it looks up the current owner.
func (w *worker) watchExit(p *process) {
	<-p.exited
	w.runInLoop(func() {
		for _, owner := range w.replicas { // map order is irrelevant: one owns it
			if owner.process == p && owner.ChangingTo != phase.Cold {
				w.handleFailure(owner, p.exitError())
			}
		}
	})
}

// profilesMemory reports whether an engine sizes its KV cache by how its GPUs' free memory falls during its start. It
// then fails, or takes too much, if another engine changes that memory meanwhile.
func (w *worker) profilesMemory(e protocol.Engine) bool {
	kind, _ := engine.Find(e.Kind) // The start reports an unknown one.
	o := kind.Options(e.Command, e.Env)
	if w.o.FakeGPUs || !kind.MustFitGPU || o.KVMiB > 0 {
		return false
	}
	return o.GPUMemoryFraction > 0 || e.KVMiB == 0 || w.memoryFor(e, false /* useMaxBudget */).WholeGPU
}

// hasUnsettledNeighbour reports whether an engine on r's GPUs is going to sleep, waking or stopping, or is about to. The
// scheduler cannot always know: a start that it suspends may have just ended, and that engine then sleeps instead.
// Other starts take too long to wait for here, and the scheduler keeps those apart.
func (w *worker) hasUnsettledNeighbour(r *replica) bool {
	all := w.lastSample.devices
	return slices.ContainsFunc(w.sortedReplicas(), func(x *replica) bool {
		starting := !x.ready && x.want.State == phase.Awake && x.ChangingTo != phase.Cold
		settled := x.ChangingTo == "" && x.State == x.want.State
		if x.process == nil || starting || settled {
			return false
		}
		return slices.ContainsFunc(selectDevices(all, x.spec.Placement), func(d Device) bool { return isOn(d, all, r.want.Placement) })
	})
}

// resumeAndAwaitReady thaws a suspended start if needed, and waits for the engine to become ready within the rest of
// its start timeout.
func (w *worker) resumeAndAwaitReady(r *replica) {
	p, e, files := r.process, r.spec, r.files
	if r.frozen { // Thaw synchronously, or it could race with the next suspension.
		w.freezer(r).Thaw(context.Background(), nil, nil) //nolint:errcheck // only restoring a checkpoint can fail
	}
	r.attempt.resumedAt = time.Now()
	r.frozen = false
	clear(r.inferredMiB) // What a suspended start held says nothing about its next sleep.
	var abilities engine.Abilities
	var weightsMiB int64
	var answer engine.Answer
	var probed protocol.ProbeResult
	needsAnswer := w.maySleep(e)
	w.begin(r, operation{
		to: phase.Awake, timeout: cmp.Or(e.StartTimeout, event.DefaultStartTimeout) - r.attempt.elapsedBeforeSuspend,
		do: func(ctx context.Context) (err error) {
			if p.kind.SleepToDisk != nil { // The second check finds files that the engine downloaded, or that changed meanwhile.
				_ = files.check()
				defer files.check() //nolint:errcheck // canRestOnDisk reads the outcome.
			}
			abilities, err = p.awaitReady(ctx, w.o.HealthInterval/2)
			if w.o.CheckpointCommand != nil {
				_, weightsMiB = readAhead(ctx, e, -1) // With a negative limit, it only adds up the files' sizes.
			}
			return err
		},
		verify: func(ctx context.Context) (err error) {
			if abilities.CanSleep && needsAnswer {
				ctx, cancel := context.WithTimeout(ctx, switchTimeout) // The first request may compile kernels.
				defer cancel()
				abilities.BOS = p.client.MissingBOS(ctx, abilities, e.BOS)
				p.probed.Store(true)
				if answer, _ = p.probe(ctx, abilities); answer.IsZero() {
					// vLLM outlives its core for a moment. A timeout proves nothing.
					if err := p.checkHealth(ctx, switchTimeout); err != nil && ctx.Err() == nil {
						return err
					}
					p.output.note("the engine gave no completion, embedding or score, so its wakes cannot be checked")
				}
			}
			probed, err = p.prove(ctx, e, !answer.IsZero())
			return err
		},
		done: func() {
			r.Probed = probed
			w.recordStart(r, answer)
			w.historyOf(e).confirmFallback(p, abilities.Version)
			r.Took += r.attempt.elapsedBeforeSuspend
			r.Port = p.servingPort()
			r.ready = true
			r.abilities = w.usableAbilities(p, e, abilities, answer)
			r.weightsMiB = weightsMiB
			r.StartSuspended = false
			r.attempt = attempt{}
			r.adapters = newAdapterSet(abilities.Models, p.kind.Options(e.Command, e.Env).StaticAdapters)
			w.versions[commandKey(e)] = abilities.Version
			p.output.clearFailureLines()
		},
	})
}

// usableAbilities corrects what a new engine reports about its sleep, from its first answer and from earlier failures.
func (w *worker) usableAbilities(p *process, e protocol.Engine, abilities engine.Abilities, answer engine.Answer) engine.Abilities {
	// Only generation is known to resume. A sleep erases the query that a late-interaction reranker has cached, and
	// its remaining documents then crash vLLM (v1/pool/late_interaction_runner.py).
	abilities.CanSleepMidRequest = abilities.CanSleepMidRequest && !answer.RefusedText
	if abilities.StockSleep != "" {
		abilities.StockSleep = cmp.Or(w.copyOnceFailure(e), abilities.StockSleep)
		p.output.note("using the stock sleep, because %s", abilities.StockSleep)
	}
	return abilities
}

// suspendStart freezes an engine that is starting. It keeps the GPU memory that it has taken so far.
func (w *worker) suspendStart(r *replica) {
	r.attempt.elapsedBeforeSuspend += time.Since(r.attempt.resumedAt)
	r.attempt.wasSuspended, r.frozen = true, true
	w.beginSleep(r, w.freezer(r).Freeze)
}

// prepareRetry reports whether a failed start should be retried. If so, it records what the next attempt must do
// differently, in r.attempt and w.unsupported.
func (w *worker) prepareRetry(r *replica, e protocol.Engine, p *process) bool {
	next := attempt{useMaxBudget: r.attempt.useMaxBudget, rejectedOptions: r.attempt.rejectedOptions, noOffload: r.attempt.noOffload}
	rejected := p.output.rejectedOptions()
	outOfMemory := p.output.failureLines().outOfMemory != ""
	h, sequences := w.historyOf(e), engine.SequenceLimit(p.output.summary())
	switch {
	case outOfMemory && w.isCrowded() && e.GPUMiB+e.KVMiB > 0: // No option is at fault, and the server must plan again.
		return false
	case p.nextKernels().AreReplaced():
		h.fallBack(p)
	// vLLM compiles its code for logprobs at their first use, and dies if that fails, as on a host without a compiler.
	case p.probed.Load() && !h.noLogprobs:
		p.output.note("the engine failed at its first request (%s); starting it again, and checking its answers without logprobs",
			p.output.summary())
		h.noLogprobs = true
	case sequences > 0 && sequences < cmp.Or(h.maxSequences, sequences+1):
		p.output.note("the engine's KV cache has %d blocks; starting it with fewer concurrent requests", sequences)
		h.maxSequences = sequences
	case len(rejected) > 0 && !outOfMemory:
		p.output.note("the engine rejected %s; starting it without", strings.Join(slices.Compact(rejected), " and "))
		for _, entry := range rejected {
			if strings.HasPrefix(entry, "--") || entry == engine.PinnedMemoryRoundingOption {
				// The engine lacks this option, so omit it from every later start of the command.
				w.unsupported[commandKey(e)] = append(w.unsupported[commandKey(e)], entry)
			} else { // It is a LoRA adapter. Omit it from this start only, since its file may be repaired.
				next.rejectedOptions = append(next.rejectedOptions, entry)
			}
		}
	// A loader can fail in any way, so it is blamed only if the engine then starts without it (see recordStart).
	case p.hasFastLoader() && p.output.failureLines().needKVMiB == 0 && !r.attempt.wasSuspended:
		next.loaderFailure, next.noSleep = p.output.summary(), r.attempt.noSleep
		p.output.note("the engine failed (%s); trying this start with the default loader", next.loaderFailure)
	case p.command.OffloadMiB > 0 && !outOfMemory:
		p.output.note("the engine failed (%s); trying this start without a prefix cache in host memory", p.output.summary())
		next.noOffload = true
	// Neither the server nor the user sized the engine, and the worker's default budget was too small.
	case outOfMemory && e.GPUMiB == 0 && e.KVMiB == 0 &&
		!next.useMaxBudget && w.usableMiB() > 0 && isSizedByWorker(p.kind, e):
		w.o.logf("%s: the engine does not fit in %d %% of the GPU; starting it with %d %%",
			e.ReplicaName, defaultBudgetPercent, maxBudgetPercent)
		next.useMaxBudget = true
	case r.attempt.wasSuspended && !outOfMemory: // the engine's own timeouts kept running
		w.o.logf("%s: the engine failed after its start was suspended; starting it again", e.ReplicaName)
	case !r.attempt.noSleep && h.suspectsSleepOptions(p):
		p.output.note("the engine failed again; starting it without the options for sleeping")
		next.noSleep = true
	default:
		return false
	}
	r.attempt = next
	return true
}

func isSizedByWorker(kind engine.Kind, e protocol.Engine) bool {
	o := kind.Options(e.Command, e.Env)
	return kind.CanSetKVSize && !kind.SplitsLayers && o.GPUMemoryFraction == 0 && o.KVMiB == 0 && o.KVTokens == 0
}

func commandKey(e protocol.Engine) string {
	return strings.Join(slices.Concat(e.Command, e.Env), "\x00")
}
