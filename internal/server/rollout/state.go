package rollout

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Controller holds the current or last rollout. Only Observe changes it, so replaying the journal
// rebuilds it. The zero value has had no rollout.
//
// A rollout changes the mode of pools in steps, like a canary deployment. Each step measures queue waits and failures
// for a baseline period in the old mode, and then for a trial period in the new one. A step's baseline is measured
// during the previous step's trial. Rollout.Current is the step on trial, or -1 during the first baseline.
type Controller struct {
	rollout *Rollout
}

// The kinds of a rollout's journal records, and their bodies.
const (
	kindBegan   = "rollout.began"
	kindStepped = "rollout.step"
	kindEnded   = "rollout.ended"
)

type (
	beganRecord struct {
		Rollout Rollout `json:"rollout"`
	}
	steppedRecord struct {
		Step          int       `json:"step"` // index of the step whose trial begins
		Until         work.Time `json:"until"`
		Baseline      Sample    `json:"baseline"`
		PreviousTrial Sample    `json:"passed,omitzero"` // final sample of the step that just passed
	}
	endedRecord struct {
		Outcome Outcome `json:"how"`
		Reason  string  `json:"why"`
		Trial   Sample  `json:"trial,omitzero"`
	}
)

func newRecord(kind string, body any) engine.Fact {
	b, _ := json.Marshal(body) // Cannot fail: Start.plan rejects NaN and infinite values.
	return engine.Opaque{Name: kind, Body: b}
}

// Last returns a copy of the running rollout, else of the last one, else nil.
func (c *Controller) Last() *Rollout {
	if c.rollout == nil {
		return nil
	}
	r := *c.rollout
	r.Steps = slices.Clone(r.Steps)
	return &r
}

// Deadline returns when the current period ends. Decide must be called then.
func (c *Controller) Deadline() (at work.Time, running bool) {
	if !c.rollout.Running() {
		return 0, false
	}
	return c.rollout.Until, true
}

// Observe applies a journal record: either the rollout's own, or a fact (a state change) that the engine has already
// applied.
func (c *Controller) Observe(e *engine.Engine, at work.Time, f engine.Fact) error {
	if record, ok := f.(engine.Opaque); ok {
		if err := c.apply(at, record); err != nil {
			return fmt.Errorf("%s is not usable: %w", record.Name, err)
		}
		return nil
	}
	if c.rollout.Running() {
		if set, ok := f.(engine.ClockSet); ok {
			work.Shift(set.Step, &c.rollout.Until)
		}
		c.rollout.count(e, at, f)
	}
	return nil
}

var errOutOfOrder = errors.New("it is inconsistent with the preceding records")

func (c *Controller) apply(at work.Time, record engine.Opaque) error {
	r := c.rollout
	switch record.Name {
	case kindBegan:
		var f beganRecord
		if err := json.Unmarshal(record.Body, &f); err != nil {
			return err
		}
		if err := f.Rollout.check(); err != nil {
			return err
		}
		c.rollout = &f.Rollout
	case kindStepped:
		var f steppedRecord
		if err := json.Unmarshal(record.Body, &f); err != nil {
			return err
		}
		if !r.Running() || f.Step != r.Current+1 || f.Step >= len(r.Steps) {
			return errOutOfOrder
		}
		r.closeTrial(f.PreviousTrial)
		r.Current = f.Step
		r.Until = f.Until
		r.Steps[f.Step].Baseline = f.Baseline
	case kindEnded:
		var f endedRecord
		if err := json.Unmarshal(record.Body, &f); err != nil {
			return err
		}
		if !r.Running() {
			return errOutOfOrder
		}
		r.closeTrial(f.Trial)
		r.Until = 0
		r.Ended = at
		r.Outcome = f.Outcome
		r.Reason = f.Reason
	}
	return nil
}

// check refuses a stored rollout whose current step does not exist.
func (r *Rollout) check() error {
	if r.Current < -1 || r.Current >= len(r.Steps) {
		return fmt.Errorf("the rollout is at step %d and has %d steps", r.Current+1, len(r.Steps))
	}
	return nil
}

func (r *Rollout) closeTrial(s Sample) {
	if r.Current >= 0 {
		r.Steps[r.Current].Trial = s
	}
}

// count adds a fact to the trial of the current step and to the baseline of the next.
func (r *Rollout) count(e *engine.Engine, at work.Time, f engine.Fact) {
	t := e.Task(engine.TaskOf(f))
	if t == nil {
		return
	}
	var s Sample
	switch f := f.(type) {
	case engine.Placed:
		if f.ResumedFromEpoch == 0 { // Skip resumed tasks; the pool's thrash detector monitors their waits.
			s = Sample{WaitCount: 1, TotalWait: r.waitInPeriod(t, at)}
		}
	case engine.StateChanged:
		if f.State.Terminal() && f.State != work.StateCancelled {
			s.Ended = 1
		}
		if f.State == work.Failed || f.State == work.Expired {
			s.Failed = 1
		}
	}
	if r.Current >= 0 && r.Steps[r.Current].covers(t) {
		r.Steps[r.Current].Trial.add(s)
	}
	if next := r.Current + 1; next < len(r.Steps) && r.Steps[next].covers(t) {
		r.Steps[next].Baseline.add(s)
	}
}

// Describe returns one sentence for a rollout's journal record, and "" for any other.
func Describe(f engine.Fact) string {
	record, ok := f.(engine.Opaque)
	var body struct {
		beganRecord
		steppedRecord
		endedRecord
	}
	if !ok || json.Unmarshal(record.Body, &body) != nil {
		return ""
	}
	switch r := body.Rollout; record.Name {
	case kindBegan:
		return fmt.Sprintf("rollout of %s in %d steps started by %s: measuring the baseline", r.Mode, len(r.Steps), r.By)
	case kindStepped:
		return fmt.Sprintf("step %d of the rollout is on trial until %s", body.Step+1, body.Until.Text())
	case kindEnded:
		return fmt.Sprintf("the rollout has ended, %s: %s", body.Outcome.text(), body.Reason)
	}
	return ""
}

// AddTo adds the rollout to an engine's snapshot. A nil rollout adds nothing.
func (r *Rollout) AddTo(snapshot []byte) ([]byte, error) {
	if r == nil {
		return snapshot, nil
	}
	b, err := json.Marshal(r)
	// The snapshot is a JSON object. Insert the key before its closing brace, so that it need not be decoded.
	return slices.Concat(snapshot[:len(snapshot)-1], []byte(`,"rollout":`), b, []byte("}")), err
}

// Restore reads the rollout from a snapshot, which need not have one.
func (c *Controller) Restore(snapshot []byte) error {
	var s struct {
		Rollout *Rollout `json:"rollout"`
	}
	err := json.Unmarshal(snapshot, &s)
	if err == nil && s.Rollout != nil {
		err = s.Rollout.check()
	}
	if err != nil {
		return fmt.Errorf("the rollout in the snapshot is not usable: %w", err)
	}
	c.rollout = s.Rollout
	return nil
}
