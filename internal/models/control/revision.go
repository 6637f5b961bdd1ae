package control

// Revisions is what is stored beside a model's latest definition, of type T, so that a bad change can be undone. The
// JSON keys are persisted. The zero value stands for a definition that works, as those of earlier releases are assumed to.
type Revisions[T any] struct {
	Untried  bool   `json:"untried,omitempty"`  // no engine of the latest definition has answered yet
	Previous *T     `json:"previous,omitempty"` // meanwhile the last one that worked, if any
	Failure  string `json:"failure,omitempty"`  // why the latest failed; Previous then serves instead
}

// Change notes that a new revision replaces latest.
func (r *Revisions[T]) Change(latest T) {
	if !r.Untried {
		r.Previous = &latest
	}
	r.Untried, r.Failure = true, ""
}

// OnTrial reports whether the latest definition is served, and Previous would be if it failed.
func (r *Revisions[T]) OnTrial() bool { return r.Previous != nil && r.Failure == "" }

// Tried notes the outcome of an engine of the latest definition, and reports whether that changes anything.
func (r *Revisions[T]) Tried(failure string) bool {
	before := *r
	if failure == "" {
		*r = Revisions[T]{}
	} else if r.OnTrial() {
		r.Failure = failure
	}
	return *r != before
}
