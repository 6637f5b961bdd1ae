package worker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// An engine counts as failing only after several probes, so that it outlives a passing fault.
const (
	probeAttempts = 3
	probePause    = 500 * time.Millisecond
)

// tryInference returns the route on which the engine answers, or why it certainly does not.
func (p *process) tryInference(ctx context.Context, e protocol.Engine) (route string, fault error) {
	ctx, cancel := context.WithTimeout(ctx, switchTimeout) // The first request may compile kernels.
	defer cancel()
	for range probeAttempts {
		var answer *engine.Answer
		if fault = p.checkListener(); fault == nil {
			answer, route, fault = p.kind.TryInference(ctx, p.client, e.Probe.Inference, event.ModelOf(e.ReplicaName))
		}
		if answer != nil {
			p.probeTokens.Add(answer.Usage.PromptTokens)
		}
		if fault == nil {
			return route, nil
		}
		select {
		case <-ctx.Done():
			return "", nil
		case <-time.After(probePause):
		}
	}
	return "", fmt.Errorf("the engine runs but cannot answer: %w", fault)
}

// prove ends a start with an inference if the revision is new, and asks for the context length. checked says that the
// check of its sleep has got an answer.
func (p *process) prove(ctx context.Context, e protocol.Engine, checked bool) (result protocol.ProbeResult, err error) {
	if e.Probe.OnTrial || e.Probe.Unproven {
		p.probed.Store(false) // A failure from here on is not one of logprobs.
		result.Route, err = p.tryInference(ctx, e)
	}
	if errors.Is(err, engine.ErrKeyRefused) { // Another start would end the same way.
		return result, permanentError{err}
	}
	if checked && !e.Probe.OnTrial && !e.Probe.Required { // It was asked only for its route.
		err = nil
	}
	if err == nil && p.kind.IsKnown() {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		result.ContextTokens = p.client.ContextTokens(ctx)
	}
	result.Answered = checked || result.Route != ""
	return result, err
}

// probeIfAsked probes an awake engine beside its requests. A change of state cancels that.
func (w *worker) probeIfAsked(r *replica) {
	if r.cancelProbe != nil || r.want.Probe.Round <= r.Probed.Round {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	r.cancelProbe = cancel
	p, want, generation := r.process, r.want, r.generation
	go func() {
		defer cancel()
		route, fault := p.tryInference(ctx, want)
		w.runInLoop(func() {
			r.cancelProbe = nil
			if r.process != p || r.generation != generation {
				return
			}
			r.Probed.Round, r.Probed.Answered, r.Probed.Failure = want.Probe.Round, route != "", ""
			if fault != nil {
				r.Probed.Failure = p.output.explain(fault)
				p.output.note("%s", fault)
			}
		})
	}()
}
