// Package capacity decides how many workers a class asks the pool for. The plan (package layout) gives the workers that
// the measured load needs. A claim asks for one more, for a cause that the plan cannot see, and only for a while.
//
// Nothing else in the scheduler sets that number. To add a reason to rent a GPU, add a Cause, and call the class's
// claimSlot where the scheduler notices it. All functions are pure, and take constant time.
package capacity

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/load"
)

// Cause is why a class wants its workers. It completes the sentence "More GPUs are held than needed because".
type Cause string

// The causes that follow from the plan.
const (
	Margin     Cause = "the plan keeps a margin for bursts"
	RecentPeak Cause = "the load was higher in the last minutes"
	FreeGPUs   Cause = "they were free, and make answers faster"
	Evictions  Cause = "engines were stopped or swapped for lack of GPU memory"
	Resident   Cause = "busy models have GPUs of their own"
	Rewarm     Cause = "a task had taken a worker, and its models are started again"
)

// The causes of claims.
const (
	NoPlace      Cause = "requests were waiting for a place"
	Overload     Cause = "a model's replicas could not keep up"
	WouldStop    Cause = "a start would have stopped another model's engine"
	SmallCache   Cause = "an engine needs room for a larger KV cache"
	Rollout      Cause = "a rollout needs room for a new engine"
	Cordon       Cause = "the models of a cordoned worker need another"
	FailedStarts Cause = "a model fails to start, and is tried on another worker"
)

// The causes of workers that a class has beyond those that it asks for.
const (
	Leaving  Cause = "workers have yet to be emptied and given back"
	Pinned   Cause = "pinned models keep all GPUs of their workers"
	Unwanted Cause = "they keep models warm while no job wants them"
)

// ClaimTime is how long a claim lasts. By then the new worker has engines, which justify it to the plan.
const ClaimTime = time.Minute

// SlotClaim is a minimum of slots until some time. A slot is the GPUs of one engine: a worker of the class, or a part of a
// wider one that it borrows.
type SlotClaim struct {
	Cause Cause
	Slots int
	Until work.Time
}

// Plan is a class's part of its pool's plan, in shared workers, with the facts that limit it.
type Plan struct {
	Hold, Spare int // see layout.Target
	Present     int

	InUse  bool // a model of the class has had requests lately
	Active bool // one has requests now, or must run
	Evicts bool // its engines are being stopped or swapped for GPU memory, and another worker would prevent that
}

// Account is what a class has been promised. The zero value wants no worker.
type Account struct {
	hold, spare           int
	holdCause, spareCause Cause
	peak                  load.Peak // of the plans' Hold, which delays a scale-down
	claim                 SlotClaim
	forgone               bool // see Forgo
	taken                 int  // workers that tasks took, and that have not been replaced
}

// Replan takes a new plan. A lower Hold applies after one or two windows.
func (a *Account) Replan(now work.Time, window time.Duration, p Plan) {
	a.holdCause, a.spareCause = Margin, FreeGPUs
	if p.Evicts && p.Spare <= p.Present { // What happened counts for more than the prediction.
		p.Spare, a.spareCause = p.Present+1, Evictions
	}
	if a.forgone && !p.Active {
		p.Hold, p.Spare = min(p.Hold, p.Present), min(p.Spare, p.Present)
	}
	a.hold, a.spare = a.peak.Add(now, window, max(p.Hold, 0)), 0
	if a.hold > p.Hold {
		a.holdCause = RecentPeak
	}
	if !p.InUse {
		a.hold = 0
	}
	if p.Spare > p.Present {
		a.spare = p.Spare
	}
}

// Claim asks for one slot more than the class has now. It replaces any earlier claim, so claims never add up.
func (a *Account) Claim(now work.Time, cause Cause, slots int) {
	a.claim = SlotClaim{cause, slots + 1, now.Add(ClaimTime)}
}

// ClaimEnd is when the decision may change without a call.
func (a *Account) ClaimEnd() work.Time { return a.claim.Until }

// Forgo keeps a worker that the class has lost from being replaced, until Resume. present is the workers that are left.
func (a *Account) Forgo(present int) {
	a.peak, a.claim.Slots, a.forgone = load.Peak{}, 0, true
	a.hold, a.spare = min(a.hold, present), min(a.spare, present)
}

// Resume notes that a request has come. It reports whether the plan was being held back.
func (a *Account) Resume() (wasForgone bool) {
	wasForgone, a.forgone = a.forgone, false
	return wasForgone
}

// ForgetPeak lets the next plan apply at once. Call it when a model stops sharing, since the peak includes its load.
func (a *Account) ForgetPeak() { a.peak = load.Peak{} }

// NoteTaken counts a worker whose GPUs went to a task. It is replaced from free GPUs if models are cold.
func (a *Account) NoteTaken() { a.taken++ }

// NoteJoined counts a new worker, which replaces one that was taken.
func (a *Account) NoteJoined() { a.taken = max(a.taken-1, 0) }

// LacksTaken reports whether a worker that was taken has yet to be replaced.
func (a *Account) LacksTaken() bool { return a.taken > 0 }

// Situation is the state of a class in one cycle.
type Situation struct {
	HasModels  bool
	Active     bool // a model that shares workers has requests now, or must run
	MayPrewarm bool // a model that its workers can run is cold, and the pool's free GPUs cost nothing

	Present         int // shared workers
	Housed, Lacking int // the workers that resident replicas have, and those that they have yet to get
	BorrowedSlots   int
	Limit           int // on its workers, while another class takes their GPUs; math.MaxInt if there is none
}

// Decision is the workers that a class asks for.
type Decision struct {
	Workers int // for which it queues
	Spare   int // further ones, which it takes only from GPUs that no task wants
	Cause   Cause
	Surplus int // shared workers that it has too many
}

// Decide returns the workers that a class asks for now.
func Decide(now work.Time, a Account, s Situation) Decision {
	queued, all, cause := a.shared(now, s)
	surplus := s.Present - min(all, s.Limit-s.Housed)

	if s.Lacking > 0 { // A shared worker is of no use to a resident replica until it has been emptied.
		queued, cause = max(queued, max(a.hold, s.Present)+s.Lacking), Resident
	}
	all, queued = min(max(all, queued)+s.Housed, s.Limit), min(queued+s.Housed, s.Limit)
	return Decision{queued, all - queued, cause, surplus}
}

// shared returns the shared workers for which the class queues, and those together with its spare ones.
func (a *Account) shared(now work.Time, s Situation) (queued, all int, cause Cause) {
	queued, cause = a.hold, a.holdCause
	if s.Active && s.BorrowedSlots == 0 && queued == 0 { // A request never waits for the plan.
		queued, cause = 1, NoPlace
	}
	isClaiming := s.HasModels && now < a.claim.Until
	if claimed := a.claim.Slots - s.BorrowedSlots - s.Housed; isClaiming && claimed > queued {
		queued, cause = claimed, a.claim.Cause
	}
	all = queued
	if a.spare > all {
		all, cause = a.spare, a.spareCause
	}
	if a.LacksTaken() && s.MayPrewarm && s.Present >= all {
		all, cause = s.Present+1, Rewarm
	}
	return queued, all, cause
}
