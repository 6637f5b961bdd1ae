package serving

import (
	"time"

	"github.com/gpupool/gpupool/internal/models/phase"
)

// A worker pauses no user's request until requests of its own have survived a sleep (worker/pausecheck.go). Only a warm
// simulation begins with verdicts, as a server does that has stored them. Every check that is completed passes.

// These assume 40 ms for each token, and include the worker's polling.
const (
	trialBeginTime = 250 * time.Millisecond // for three short prompts and four tokens, before the sleep
	trialJudgeTime = 500 * time.Millisecond // for ten more tokens after the wake, beside the users' requests
)

// pauseSubject is what a verdict is about. All simulated GPUs and engines of a model are of one kind.
type pauseSubject struct {
	model     *Model
	launch    string
	hostCache bool
}

func (e *simEngine) pauseSubject() pauseSubject {
	return pauseSubject{e.spec, e.launch, e.startCmd.OffloadMiB > 0}
}

// pauseTrial is the state of the worker's own requests in an engine.
type pauseTrial struct {
	isOpen     bool
	verdictSeq uint64 // the event that ends it, once the engine has woken
}

func (cl *cluster) supportsPause(e *simEngine) bool {
	return e.spec.Memory.CanSleep && !cl.costs.NoPause && !cl.isBaseline
}

func (cl *cluster) hasVerdict(e *simEngine) bool {
	return cl.costs.Warm || cl.pausePassed[e.pauseSubject()]
}

func (cl *cluster) mayPause(e *simEngine) bool {
	return cl.supportsPause(e) && cl.hasVerdict(e) && !e.trial.isOpen
}

// beginPauseTrial follows the start of a transition, and returns how much a trial delays it. Only a wake continues an
// open trial.
func (cl *cluster) beginPauseTrial(e *simEngine) time.Duration {
	if e.Desired() == phase.Awake {
		return 0
	}
	isIdleSleep := e.Phase() == phase.FallingAsleep && len(e.backlog) == 0
	e.trial = pauseTrial{isOpen: isIdleSleep && cl.supportsPause(e) && !cl.hasVerdict(e)}
	if e.trial.isOpen {
		return trialBeginTime
	}
	return 0
}

// resumePauseTrial schedules the verdict on an engine that has woken.
func (cl *cluster) resumePauseTrial(e *simEngine) {
	if e.trial.isOpen {
		e.trial.verdictSeq = cl.events.add(simEvent{at: cl.now.Add(trialJudgeTime), engine: e})
	}
}

// passPauseTrial records a verdict, and reports it for the model's awake engines. The others report it when they wake.
func (cl *cluster) passPauseTrial(e *simEngine) {
	e.trial = pauseTrial{}
	cl.pausePassed[e.pauseSubject()] = true
	cl.pausePassed[pauseSubject{model: e.spec, launch: e.launch}] = true // A pass with a host cache also holds without one.
	for _, x := range cl.engines {
		if x.spec == e.spec && x.Phase() == phase.Serving {
			cl.post(cl.status(x))
		}
	}
}
