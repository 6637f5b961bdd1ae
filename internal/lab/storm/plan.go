package storm

import "github.com/gpupool/gpupool/internal/lab/stats"

// action is the kind of one step in a history, the random sequence of requests and faults that a seed generates.
type action uint8

// The actions from actCrash on are faults. Changing the order or the weights of actions changes what each seed
// generates, and so Result.Digest.
const (
	actSubmit action = iota
	actRetry
	actCancel
	actLeaseCall    // renew or release an external lease
	actControlTask  // hold, wake, park, preempt, resize, …
	actReconfigure  // pools, tenants, modes
	actExecute      // execute pending commands
	actDeliver      // deliver pending messages
	actExit         // a process exits by itself
	actExitOnSignal // a process exits after a stop signal
	actObserve      // poll the driver's inventory
	actSampleUsage
	actTick
	actDelay // time passes without deliveries
	actFlush // deliver everything in flight
	actCrash
	actDiskFault
	actPartition // cut or heal the link to the driver or the runner
	actHostFault
	actReboot
	actGPUFault
	actClockJump
	actionCount = iota
)

var weights = [actionCount]int{
	actSubmit:       14,
	actRetry:        3,
	actCancel:       2,
	actLeaseCall:    2,
	actControlTask:  6,
	actReconfigure:  2,
	actExecute:      28,
	actDeliver:      34,
	actExit:         5,
	actExitOnSignal: 6,
	actObserve:      5,
	actSampleUsage:  4,
	actTick:         4,
	actDelay:        2,
	actFlush:        3,
	actCrash:        2,
	actDiskFault:    2,
	actPartition:    2,
	actHostFault:    1,
	actReboot:       1,
	actGPUFault:     2,
	actClockJump:    1,
}

// step is an action with its own random seed, so that removing other steps does not change its choices.
type step struct {
	act  action
	seed uint64
}

// profile biases a history towards certain features.
type profile struct {
	idleTasks      bool // tasks have whole GPUs and leave them idle: they are parked, lent and woken
	resizableTasks bool // tasks may be resized and moved
	quotaLimits    bool // tenants and pools have limits
	teams          bool // tenants join and leave teams, and quotas are set for a time
	noFaults       bool
	manyFaults     bool // faults are three times as likely
}

// plan is the input of one simulated history.
type plan struct {
	seed    uint64
	profile profile
	steps   []step
	mutate  func(*world) // injects a bug; nil except in mutation tests
}

// planOf generates a plan of n steps from a seed.
func planOf(seed uint64, n int) plan {
	rng := stats.NewRand(seed, 3)
	oneIn := func(in int) bool { return rng.IntN(in) == 0 }
	p := plan{seed: seed, profile: profile{idleTasks: oneIn(3), quotaLimits: oneIn(2), noFaults: oneIn(12), manyFaults: oneIn(4)}}
	p.profile.resizableTasks = !p.profile.idleTasks && oneIn(3)
	p.profile.teams = stats.NewRand(seed, 12).IntN(4) == 0
	w := weights
	for a := actCrash; a < actionCount; a++ {
		switch {
		case p.profile.noFaults:
			w[a] = 0
		case p.profile.manyFaults:
			w[a] *= 3
		}
	}
	if p.profile.idleTasks || p.profile.resizableTasks {
		w[actControlTask] *= 3
		w[actSampleUsage] *= 2
		w[actSubmit] /= 2
		w[actExit] = 2
	}
	if p.profile.teams {
		w[actReconfigure] *= 3
	}
	total := stats.Sum(w[:])
	for range min(rng.IntN(10), n/10) { // Start with some tasks for the faults to hit.
		p.steps = append(p.steps, step{actSubmit, rng.Uint64()})
	}
	p.steps = append(p.steps, step{actFlush, rng.Uint64()})
	for len(p.steps) < n {
		a := action(stats.Bucket(w[:], rng.IntN(total)))
		p.steps = append(p.steps, step{a, rng.Uint64()})
	}
	return p
}
