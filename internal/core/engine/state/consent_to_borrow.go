package state

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// GPUs are lent while they are reserved for a queued task, booked, claimed by a parked task, or part of the models'
// floor. The lender takes them back by requeueing the borrower, so every such loan needs the borrower's consent. A time
// limit that ends before a known return does instead, because then nothing has to be taken back.

// AgreedToRequeue is the one test of consent. Silence is no consent, unless an admin has made it the pool's default.
func (t *Task) AgreedToRequeue() bool {
	if t.NonPreemptible() {
		return false
	}
	if agreed, said := t.Spec.RequeueChoice(); said {
		return agreed
	}
	// A restart can lose what a task has read from its client, such as a shell's session, so no default covers that.
	byDefault := t.Pool.RequeueByDefault && !t.Spec.ReadsClientInput() && !t.IsModelWorker()
	return byDefault || t.Spec.CheckpointInterval > 0 || t.RestartsToResize() || t.Spec.Revocable
}

// MayBorrowParked reports whether a task may use the GPUs of a parked task. Model workers need no consent because they
// lose no work, and nor do tasks that can be parked in turn.
func (t *Task) MayBorrowParked() bool {
	canBeParked := t.ParkableIfDynamic() && t.Pool.CanPark()
	return t.AgreedToRequeue() || !t.NonPreemptible() && (t.IsModelWorker() || canBeParked)
}

// BorrowerGrace is the longest grace period of a borrower of the floor. The request that waits for it pays a cold start
// anyway.
func (c *Config) BorrowerGrace() time.Duration { return max(c.Grace, time.Minute) }

// MayBorrowFloor reports whether a task agreed to be requeued, and leaves within BorrowerGrace.
func (en *Env) MayBorrowFloor(t *Task) bool {
	grace := en.Grace(t)
	if t.Spec.IsExternalLease() {
		grace = t.ReleaseGrace()
	}
	return t.AgreedToRequeue() && grace <= en.Cfg.BorrowerGrace()
}

// LastStartToEndBy is the last time at which a queued task can start so that its time limit and grace period end by due.
// It is 0 for a task without a time limit.
func (en *Env) LastStartToEndBy(t *Task, due work.Time) work.Time {
	if end := en.LatestReleaseTime(t); end < Never {
		return due - (end - en.Now)
	}
	return 0
}
