// Package revision numbers a model's definitions, records which of them worked, and decides which one is served. It is
// pure and knows nothing of what a definition holds, so the server and the simulator both run it.
package revision

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
)

// State is what a revision's engines have shown. The values are persisted.
type State string

// The states.
const (
	Untried State = "untried"
	Started State = "started" // an engine has passed its health check, but nothing could be asked of it yet
	Proven  State = "proven"  // an engine has answered an inference
	Failed  State = "failed"
)

// successors lists the legal transitions. A failure of a proven revision is its engine's, which is replaced.
var successors = map[State][]State{
	Untried: {Started, Proven, Failed},
	Started: {Proven, Failed},
	Failed:  {Untried, Started, Proven}, // It is tried again on request, or for want of another.
	Proven:  {},
}

// Outcome returns the state that an engine's report stands for.
func Outcome(failure string, unproven bool) State {
	switch {
	case failure != "":
		return Failed
	case unproven:
		return Started
	}
	return Proven
}

// Kept is how many revisions a history holds.
const Kept = 10

// Revision is one definition of a model. The JSON keys are persisted.
type Revision[D any] struct {
	Number     int       `json:"number"`
	Created    work.Time `json:"created,omitempty"`
	Cause      string    `json:"cause,omitempty"`
	State      State     `json:"state"`
	Failure    string    `json:"failure,omitempty"`
	Definition D         `json:"definition,omitzero"`
}

// History lists a model's revisions, oldest first. Its methods never modify it. Those that select a revision return
// the history as it was up to that one, or nil.
type History[D any] []Revision[D]

// Propose is the only way to a new revision. A definition that is the same as the latest makes none.
func (h History[D]) Propose(now work.Time, cause string, d D, same func(a, b D) bool) (_ History[D], isNew bool) {
	if len(h) > 0 && same(h.Latest().Definition, d) {
		return h, false
	}
	h = append(slices.Clone(h), Revision[D]{Number: h.Latest().Number + 1, Created: now, Cause: cause, State: Untried, Definition: d})
	if len(h) > Kept {
		h = h.DropOldest()
	}
	return h, true
}

// DropOldest forgets one revision, unless only the latest and those that it may return to are left. So no number of bad
// changes pushes out what worked.
func (h History[D]) DropOldest() History[D] {
	needed := []int{h.Latest().Number, h.Fallback().Latest().Number, h.upToLast(Proven).Latest().Number}
	if i := slices.IndexFunc(h, func(r Revision[D]) bool { return !slices.Contains(needed, r.Number) }); i >= 0 {
		return slices.Delete(slices.Clone(h), i, i+1)
	}
	return h
}

// Mark is the only writer of a state. It reports false if there is no such revision, or the transition is not legal.
func (h History[D]) Mark(number int, to State, failure string) (_ History[D], changed bool) {
	i := len(h.UpTo(number)) - 1
	if i < 0 || !slices.Contains(successors[h[i].State], to) {
		return h, false
	}
	h = slices.Clone(h)
	h[i].State, h[i].Failure = to, failure
	return h, true
}

// Retry gives the latest revision another trial, if it has failed.
func (h History[D]) Retry() (_ History[D], changed bool) {
	return h.Mark(h.Latest().Number, Untried, "")
}

// Amend stores what was learned about a revision in its definition.
func (h History[D]) Amend(number int, d D) History[D] {
	h = slices.Clone(h)
	if i := len(h.UpTo(number)) - 1; i >= 0 {
		h[i].Definition = d
	}
	return h
}

// Latest returns the newest revision, or the zero value.
func (h History[D]) Latest() (r Revision[D]) {
	if len(h) > 0 {
		r = h[len(h)-1]
	}
	return r
}

// UpTo selects a revision by its number.
func (h History[D]) UpTo(number int) History[D] {
	if i := slices.IndexFunc(h, func(r Revision[D]) bool { return r.Number == number }); i >= 0 {
		return h[:i+1]
	}
	return nil
}

func (h History[D]) upToLast(states ...State) History[D] {
	for i := len(h); i > 0; i-- {
		if slices.Contains(states, h[i-1].State) {
			return h[:i]
		}
	}
	return nil
}

// Fallback selects the revision that comes back if the latest fails. A proven one needs none.
func (h History[D]) Fallback() History[D] {
	if len(h) == 0 || h.Latest().State == Proven {
		return nil
	}
	return h[:len(h)-1].upToLast(Started, Proven)
}

// Serving selects the revision that new engines get.
func (h History[D]) Serving() History[D] {
	if fallback := h.Fallback(); h.Latest().State == Failed && fallback != nil {
		return fallback
	}
	return h
}

// Base selects the revision that a partial change starts from, so that a mistake does not outlive its correction. It
// has failed only if all have.
func (h History[D]) Base() History[D] {
	if untried := h.upToLast(Untried); h.Serving().Latest().State == Failed && untried != nil {
		return untried
	}
	return h.Serving()
}

// Undo selects the revision to return to. The number 0 stands for the last one before the latest that has not failed.
func (h History[D]) Undo(number int) (History[D], error) {
	target := h.UpTo(number)
	if number == 0 && len(h) > 0 {
		if target = h.Serving(); len(target) == len(h) {
			target = h[:len(h)-1].upToLast(Untried, Started, Proven)
		}
	}
	switch {
	case target != nil:
		return target, nil
	case number == 0:
		return nil, work.Conflictf("there is no earlier revision that has not failed: gpupool models history lists them")
	}
	numbers := make([]string, len(h))
	for i := range h {
		numbers[i] = strconv.Itoa(h[i].Number)
	}
	return nil, work.Invalidf("expected one of the revisions %s, got %d: gpupool models history lists them", strings.Join(numbers, ", "), number)
}
