package state

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// maxAttempts bounds what is kept of a task that is requeued without end. As many attempts' logs are listed.
const maxAttempts = 2000

// Attempt is a run of a task that ended with a requeue. The JSON keys are persisted.
type Attempt struct {
	Started   work.Time     `json:"started"` // when it last began to run, as in Task.StartedAt
	Ended     work.Time     `json:"ended"`
	Code      work.Code     `json:"code"` // why it was requeued
	Exit      *work.Exit    `json:"exit,omitempty"`
	Pool      string        `json:"pool"`
	Kind      string        `json:"kind,omitempty"`
	TimeLimit time.Duration `json:"limit,omitempty"`
}

// recordAttempt notes the run that a requeue ends. The task must still have its lease.
func (ts *TaskStore) recordAttempt(t *Task) {
	a := Attempt{Started: t.StartedAt, Ended: ts.Now, Code: t.Reason.Code, Pool: t.Spec.Pool, Kind: t.Kind, TimeLimit: t.RunTimeLimit()}
	if t.CurrentLease != nil {
		a.Ended, a.Exit = t.endOfRun(ts.Now), t.CurrentLease.Exit
	}
	kept := t.EarlierAttempts[max(len(t.EarlierAttempts)+1-maxAttempts, 0):]
	t.EarlierAttempts = append(slices.Clip(kept), a) // A snapshot may still share the old list.
}

// shiftAttempts keeps the attempts in step with the task's other times. It replaces the list for the same reason.
func (*TaskStore) shiftAttempts(t *Task, by time.Duration) {
	t.EarlierAttempts = slices.Clone(t.EarlierAttempts)
	for i := range t.EarlierAttempts {
		work.Shift(by, &t.EarlierAttempts[i].Started, &t.EarlierAttempts[i].Ended)
	}
}
