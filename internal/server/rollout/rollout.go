// Package rollout changes the mode of pools one at a time, and rolls every change back when service
// gets worse. Each step has a baseline period in the old mode and a trial period in the new one. The
// baseline of a step is measured while the previous step is on trial.
//
// A mode is static (tasks keep whole GPUs), dynamic (GPUs are shared, and idle ones are reclaimed) or shadow (static,
// with a dry run of dynamic).
//
// A rollout runs outside the scheduling core: it observes the engine's facts (journaled state changes), sends the
// engine mode changes, and keeps its own records in the same journal, so it survives restarts and failovers. A fact
// costs one task look-up; the end of a period costs a walk over all tasks.
package rollout

import (
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Rollout is the plan and the progress of one rollout. Its JSON keys are persisted in the journal; do not rename them.
type Rollout struct {
	By              string        `json:"by"`
	Begun           work.Time     `json:"begun"`
	Mode            work.PoolMode `json:"mode"`
	Period          time.Duration `json:"for"`   // length of each baseline and each trial
	MaxWaitRatio    float64       `json:"waits"` // limit on the trial's mean wait divided by the baseline's
	MaxMoreFailures float64       `json:"fails"` // limit on the increase of the failure rate, from 0 to 1
	Steps           []Step        `json:"steps"`
	Current         int           `json:"at"`              // index of the step on trial; -1 during the first baseline
	Until           work.Time     `json:"until,omitempty"` // end of the current period; 0 once the rollout has ended
	Ended           work.Time     `json:"ended,omitempty"`
	Outcome         Outcome       `json:"how,omitempty"`
	Reason          string        `json:"why,omitempty"`
}

// Step is a pool, or one tenant of a pool, whose mode is changed.
type Step struct {
	Pool     string        `json:"pool"`
	Tenant   string        `json:"tenant,omitempty"`
	Previous work.PoolMode `json:"was,omitempty"` // the override to roll back to; empty for the configured mode
	Baseline Sample        `json:"baseline,omitzero"`
	Trial    Sample        `json:"trial,omitzero"`
}

// Sample holds the queue waits and failures of a step's tasks during one period.
type Sample struct {
	WaitCount int           `json:"waits,omitempty"`  // tasks that were placed, or still queued at the end
	TotalWait time.Duration `json:"waited,omitempty"` // their total queue time within the period
	Ended     int           `json:"ended,omitempty"`  // not counting cancelled tasks
	Failed    int           `json:"failed,omitempty"` // including expired tasks
}

// Outcome is how a rollout ended.
type Outcome string

// The outcomes of a rollout.
const (
	Passed     Outcome = "passed"
	RolledBack Outcome = "rolled_back"
	Stopped    Outcome = "stopped" // by an operator, who kept its changes
)

const (
	waitSlack = 10 * time.Second // added to the allowed mean wait, so that a baseline of 0 can be passed
	minEnded  = 5                // minimum sample for the failure rate
	minPeriod = time.Minute
	maxPeriod = 365 * 24 * time.Hour
)

// Running reports whether the rollout is in a baseline or a trial.
func (r *Rollout) Running() bool { return r != nil && r.Until != 0 }

// MeanWait is the mean queue time.
func (s Sample) MeanWait() time.Duration { return s.TotalWait / time.Duration(max(s.WaitCount, 1)) }

func (s Sample) failureRate() float64 { return float64(s.Failed) / float64(max(s.Ended, 1)) }

func (s *Sample) add(x Sample) {
	s.WaitCount += x.WaitCount
	s.TotalWait += x.TotalWait
	s.Ended += x.Ended
	s.Failed += x.Failed
}

// regression describes the limit that a step's trial exceeded, or returns "".
func (r *Rollout) regression(s Step, trial Sample) string {
	maxWait := r.MaxWaitRatio*float64(s.Baseline.MeanWait()) + float64(waitSlack)
	maxRate := s.Baseline.failureRate() + r.MaxMoreFailures
	switch {
	case float64(trial.MeanWait()) > maxWait:
		return fmt.Sprintf("%s: tasks waited %s on average, at most %s was allowed (%g times the %s before, and %s)",
			s, work.FormatSeconds(trial.MeanWait()), work.FormatSeconds(time.Duration(maxWait)), r.MaxWaitRatio,
			work.FormatSeconds(s.Baseline.MeanWait()), waitSlack)
	case trial.Ended >= minEnded && trial.failureRate() > maxRate:
		return fmt.Sprintf("%s: %d of %d tasks that ended failed, at most %.3g %% was allowed (%d of %d before, and %.3g points)",
			s, trial.Failed, trial.Ended, 100*maxRate, s.Baseline.Failed, s.Baseline.Ended, 100*r.MaxMoreFailures)
	}
	return ""
}

// Summary describes the rollout in one line, followed by one line for each step.
func (r *Rollout) Summary(now work.Time) []string {
	head := fmt.Sprintf("rollout of %s by %s, %s a step, waits at most %g times those before; ",
		r.Mode, r.By, work.FormatDuration(r.Period), r.MaxWaitRatio)
	left := work.FormatSeconds(max(r.Until.Sub(now), 0))
	switch {
	case !r.Running():
		head += fmt.Sprintf("%s: %s", r.Outcome.text(), r.Reason)
	case r.Current < 0:
		head += "measuring the baseline for another " + left
	default:
		head += fmt.Sprintf("step %d of %d is on trial for another %s", r.Current+1, len(r.Steps), left)
	}
	lines := []string{head}
	for i, s := range r.Steps {
		lines = append(lines, fmt.Sprintf("%s: %s; before: %s; on trial: %s", s, r.StepState(i), s.Baseline, s.Trial))
	}
	return lines
}

// StepState is the state of step i, as the API names it.
func (r *Rollout) StepState(i int) string {
	switch {
	case i > r.Current:
		return "waiting"
	case r.Outcome == RolledBack:
		return "rolled back"
	case i == r.Current && r.Running():
		return "on trial"
	case i == r.Current && r.Outcome == Stopped:
		return "kept"
	}
	return "passed"
}

func (s Step) String() string {
	if s.Tenant != "" {
		return "tenant " + s.Tenant + " of pool " + s.Pool
	}
	return "pool " + s.Pool
}

func (s Sample) String() string {
	if s == (Sample{}) {
		return "nothing"
	}
	return fmt.Sprintf("%d tasks waited %s on average, %d of %d failed", s.WaitCount, work.FormatSeconds(s.MeanWait()), s.Failed, s.Ended)
}

func (o Outcome) text() string { return strings.ReplaceAll(string(o), "_", " ") }
