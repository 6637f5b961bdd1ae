package engine

// Allowed says which requests about a task could be accepted now, where its state alone does not tell.
type Allowed struct{ Park, Resize, Requeue, Rerun bool }

// Allowed lets a user interface offer only what would not be refused.
func (e *Engine) Allowed(t *Task) Allowed {
	if t.HasEnded() {
		_, err := e.admission.planRerun(t, false /* wholeArray */)
		return Allowed{Rerun: err == nil}
	}
	allowed := Allowed{Park: e.env.parkable(t)}
	if t.IsRunning() && t.hasOpenLease() && !t.Spec.IsExternalLease() {
		allowed.Requeue = true
		slice, single := t.onlySlice()
		_, inPlace := e.elasticity.resizedShare(t, slice.Milli/2)
		allowed.Resize = t.restartsToResize() || single && inPlace
	}
	return allowed
}
