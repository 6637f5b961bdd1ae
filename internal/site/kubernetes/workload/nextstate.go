package workload

import "cmp"

// Write is a creation or an update of a job, as admission sees it.
type Write struct {
	Old, New *Object // Old is nil at a creation

	Manager          string // the field manager, if the client has named one
	ChangesNothing   bool
	HasResourceQuota bool // its namespace has one that counts pods
}

// FieldManager is the name under which gpupool changes a job's state. Anybody can use it, but gains nothing: the job's
// pods are gated all the same.
const FieldManager = "gpupool"

// Verdict is what admission makes of a write.
type Verdict struct {
	State      JobState
	AddsPause  bool   // AnnotationPaused is to be PausedByUnmarking
	LiftsPause bool   // AnnotationPaused is to be removed
	Warning    string // for the writer
}

const howToPause = "to pause it, annotate it with " + AnnotationPaused + "=true"

// Decide returns the state of a job after a write.
func (w Write) Decide() (v Verdict) {
	switch {
	case w.Old == nil:
		v.State = w.created()
	case w.Manager == FieldManager:
		v.State = w.byGpupool()
	default:
		v = w.byUser()
	}
	if w.New.IsPaused() && !v.LiftsPause && v.State != JobSuspended && !w.New.HasEnded() {
		v.State = JobPaused
	}
	return v
}

func (w Write) resumed() JobState {
	if w.New.NeedsHold(w.HasResourceQuota) {
		return JobQueued
	}
	return JobAdmitted
}

// created takes the suspend field for a user's wish, unless Kueue's label or the marks of a copied job explain it.
func (w Write) created() JobState {
	if w.New.JobState() == JobSuspended && !w.New.IsForKueue() {
		return JobSuspended
	}
	return w.resumed()
}

func (w Write) byGpupool() JobState {
	was, state := w.Old.JobState(), w.New.JobState()
	if was == JobPreempted && state == JobAdmitted { // It has not been placed again yet.
		return w.resumed()
	}
	return state
}

func (w Write) byUser() Verdict {
	was, suspends := w.Old.JobState(), w.New.suspend
	switch {
	case was == JobAdmitted && !suspends:
		return Verdict{State: JobAdmitted}
	case was == JobAdmitted && w.New.restatesKueueManifest():
		return w.withWarning(JobAdmitted, "it is not suspended, because its manifest for Kueue always says suspend: true; "+howToPause)
	case was == JobAdmitted, suspends && (was == JobSuspended || w.manifestNewlySuspends()):
		return Verdict{State: JobSuspended}
	case was == JobSuspended:
		return Verdict{State: w.resumed()}
	case was == JobPaused:
		return w.afterPause()
	case suspends && w.removesOnlyMark() && w.New.IsForKueue(): // Without any mark, it would look like a new job.
		return Verdict{State: JobPaused, AddsPause: !w.New.IsPaused()}
	case suspends && w.removesOnlyMark():
		return Verdict{State: JobSuspended}
	case w.ChangesNothing && !w.New.syncs(w.Manager):
		return w.withWarning(was, "nothing has changed: it is suspended in gpupool's queue, and will be resumed; "+howToPause)
	}
	return Verdict{State: was}
}

// afterPause lets a user resume a job that gpupool has stopped by its suspend field too, but not by a sync of its manifest.
func (w Write) afterPause() Verdict {
	v := Verdict{State: w.resumed()} // Decide pauses it again while it has the annotation.
	if w.New.suspend || !w.New.IsPaused() {
		return v
	}
	isNewWish := !w.New.suspendIsSynced() || w.New.lastApplied != nil && w.Old.lastApplied == nil
	if v.LiftsPause = isNewWish && w.New.hasGpupoolsPause(); !v.LiftsPause {
		v.Warning = "it stays paused until you remove its annotation " + AnnotationPaused
	}
	return v
}

func (w Write) withWarning(state JobState, text string) Verdict {
	if w.New.IsPaused() || w.New.HasEnded() {
		text = ""
	}
	return Verdict{State: state, Warning: text}
}

// manifestNewlySuspends reports whether a manifest has been edited to pause a job that was suspended already.
func (w Write) manifestNewlySuspends() bool {
	saysTrue := func(o *Object) bool { return o.lastApplied != nil && *o.lastApplied }
	return !w.New.IsForKueue() && (w.New.suspendIsApplied() || saysTrue(w.New) && !saysTrue(w.Old))
}

// removesOnlyMark tells the removal of AnnotationSuspended from a replacement of the whole object, which drops all marks.
func (w Write) removesOnlyMark() bool {
	m := &w.New.Metadata
	return m.Annotations[AnnotationSuspended] == "" && m.Labels[LabelQueued] == w.Old.Metadata.Labels[LabelQueued]
}

// Repair returns the change that a job needs because admission has missed a write to it, as during an outage.
func (o *Object) Repair(hasResourceQuota bool) (c Change, isNeeded bool) {
	was, resumed := o.JobState(), Write{New: o, HasResourceQuota: hasResourceQuota}.resumed()
	c = Change{State: was, IfVersion: o.Metadata.ResourceVersion}
	switch {
	case was == JobAdmitted && o.hasGpupoolsPause(): // Its user has resumed it.
		c.Annotations = map[string]any{AnnotationPaused: nil}
		return c, true
	case was == JobSuspended && o.IsForKueue() && o.Metadata.Generation == 1 && !o.hasMarks(), was == JobPaused:
		c.State = resumed
	case was == JobSuspended && o.IsForKueue() && o.hasMarks(): // See byUser.
		c.State, c.Annotations = JobPaused, map[string]any{AnnotationPaused: cmp.Or(o.Metadata.Annotations[AnnotationPaused], PausedByUnmarking)}
	case was == JobQueued && !o.IsForKueue() && o.suspendIsApplied():
		c.State = JobSuspended
	}
	if o.IsPaused() && c.State != JobSuspended {
		c.State = JobPaused
	}
	hasStrayMarks := (was == JobAdmitted || was == JobSuspended) && o.hasMarks()
	return c, c.State != was || hasStrayMarks || was != JobSuspended && o.ownsSuspend(FieldManager)
}
