package engine

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// GPUs are lent while they are reserved for a queued task, booked, claimed by a parked task, or part of the models'
// floor. The lender takes them back by requeueing the borrower, so every such loan needs the borrower's consent. A time
// limit that ends before a known return does instead, because then nothing has to be taken back.

// agreedToRequeue is the one test of consent. Silence is no consent, unless an admin has made it the pool's default.
func (t *Task) agreedToRequeue() bool {
	if t.nonPreemptible() {
		return false
	}
	if agreed, said := t.Spec.RequeueChoice(); said {
		return agreed
	}
	// A restart can lose what a task has read from its client, such as a shell's session, so no default covers that.
	byDefault := t.pool.RequeueByDefault && !t.Spec.ReadsClientInput() && !t.IsModelWorker()
	return byDefault || t.Spec.CheckpointInterval > 0 || t.restartsToResize() || t.Spec.Revocable
}

// mayBorrowParked reports whether a task may use the GPUs of a parked task. Model workers need no consent because they
// lose no work, and nor do tasks that can be parked in turn.
func (t *Task) mayBorrowParked() bool {
	canBeParked := t.ParkableIfDynamic() && t.pool.CanPark()
	return t.agreedToRequeue() || !t.nonPreemptible() && (t.IsModelWorker() || canBeParked)
}

// borrowerGrace is the longest grace period of a borrower of the floor. The request that waits for it pays a cold start
// anyway.
func (c *Config) borrowerGrace() time.Duration { return max(c.Grace, time.Minute) }

// mayBorrowFloor reports whether a task agreed to be requeued, and leaves within borrowerGrace.
func (en *env) mayBorrowFloor(t *Task) bool {
	grace := en.grace(t)
	if t.Spec.IsExternalLease() {
		grace = t.releaseGrace()
	}
	return t.agreedToRequeue() && grace <= en.cfg.borrowerGrace()
}

// lastStartToEndBy is the last time at which a queued task can start so that its time limit and grace period end by due.
// It is 0 for a task without a time limit.
func (en *env) lastStartToEndBy(t *Task, due work.Time) work.Time {
	if end := en.latestReleaseTime(t); end < never {
		return due - (end - en.now)
	}
	return 0
}
