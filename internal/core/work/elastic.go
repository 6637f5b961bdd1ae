package work

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// IdleAction is the policy for a task whose GPUs are idle.
type IdleAction string

// The idle actions.
const (
	IdleDefault IdleAction = ""      // use the pool's policy for the task's class
	IdleKeep    IdleAction = "keep"  // leave the task alone
	IdleShare   IdleAction = "share" // share its GPU with other tasks of its tenant
	IdlePark    IdleAction = "park"  // suspend it and lend its GPUs until it is woken
	IdleYield   IdleAction = "yield" // requeue it, at its previous position, when a queued task needs its GPUs
	IdleStop    IdleAction = "stop"  // cancel it
)

// ResizeAction is how a running task can be resized or migrated.
type ResizeAction string

// The resize actions.
const (
	ResizeLive    ResizeAction = ""        // only in place, which is possible for a share of a GPU
	ResizeRestart ResizeAction = "restart" // also by a restart: the task is signalled and checkpoints within its grace period
)

// Elastic holds a task's options for idle reclaim, resizing and preemption.
type Elastic struct {
	OnIdle    IdleAction        `json:"on_idle,omitempty"`
	OnResize  ResizeAction      `json:"on_resize,omitempty"`
	Signal    string            `json:"resize_signal,omitempty"` // the signal to checkpoint and exit, such as "USR1"; default TERM
	MinMilli  int               `json:"min_milli,omitempty"`     // minimum size of a member in thousandths of GPUs; 0 means as requested
	MaxMilli  int               `json:"max_milli,omitempty"`     // maximum size, likewise
	NoShare   bool              `json:"no_share,omitempty"`      // never share its GPU or shrink it for another task
	NoPreempt bool              `json:"no_preempt,omitempty"`    // never preempt it; it then cannot borrow GPUs
	Requeue   *bool             `json:"requeue,omitempty"`       // whether it may be requeued to return borrowed GPUs; nil if its user did not say
	Revocable bool              `json:"gives_back,omitempty"`    // an external lease whose holder releases it on preemption, so it may borrow GPUs
	Labels    map[string]string `json:"labels,omitempty"`        // see PoolElastic.Exempt
}

// Signals lists the valid values of Elastic.Signal.
func Signals() []string { return []string{"TERM", "INT", "HUP", "USR1", "USR2"} }

// MaxLabels is the maximum number of labels per task.
const MaxLabels = 32

// Validate checks the options against each other and against the task's request.
func (e Elastic) Validate(r Request) error {
	switch e.OnIdle {
	case IdleDefault, IdleKeep, IdleShare, IdlePark, IdleYield, IdleStop:
	default:
		return Invalidf("on-idle %q is not known: use keep, share, park, yield or stop", e.OnIdle)
	}
	switch {
	case e.OnResize != ResizeLive && e.OnResize != ResizeRestart:
		return Invalidf("on-resize %q is not known: use restart, or leave it out", e.OnResize)
	case e.Signal != "" && !slices.Contains(Signals(), e.Signal):
		return Invalidf("signal %q is not known: use one of %s", e.Signal, strings.Join(Signals(), ", "))
	case e.Signal != "" && e.OnResize != ResizeRestart:
		return Invalidf("--resize-signal is for tasks that are resized by a restart: add --on-resize restart")
	case e.NoPreempt && e.Requeue != nil && *e.Requeue:
		return Invalidf("requeue and no-preempt contradict each other: leave one out")
	case e.OnIdle == IdleShare && e.NoShare:
		return Invalidf("on-idle share and no-share contradict each other: leave one out")
	}
	if e.NoShare && r.Isolation == IsolationShared {
		return Invalidf("a task that never shares its GPU cannot ask for a share: " +
			"leave out --no-share, or ask for a slice (--isolation mig) or for a whole GPU")
	}
	if err := e.validateSizes(r); err != nil {
		return err
	}
	if len(e.Labels) > MaxLabels {
		return Invalidf("a task may have %d labels, this has %d", MaxLabels, len(e.Labels))
	}
	for k := range e.Labels { // map order is irrelevant: any violation may be reported
		if k == "" || strings.ContainsAny(k, "= \t\n") {
			return Invalidf("label %q is not usable: expected KEY=VALUE with one word as the key", k)
		}
	}
	return nil
}

// validateSizes checks MinMilli and MaxMilli.
func (e Elastic) validateSizes(r Request) error {
	// Sizes are in thousandths of a GPU, and must be multiples of step.
	requested, step := r.Milli, 1
	if r.GPUs > 0 {
		requested, step = 1000*r.GPUs, 1000
	}
	minMilli, maxMilli := cmp.Or(e.MinMilli, requested), cmp.Or(e.MaxMilli, requested)
	switch {
	case e.MinMilli == 0 && e.MaxMilli == 0: // No range is given, so there is nothing to check.
	case requested == 0:
		return Invalidf("--min and --max are for whole GPUs or a fraction of one, but the request is %s", r)
	case minMilli < 0 || maxMilli > 1000*MaxGPUsPerMember || minMilli > requested || maxMilli < requested:
		return Invalidf("a request of %g GPUs is not between its minimum of %g and maximum of %g",
			float64(requested)/1000, float64(minMilli)/1000, float64(maxMilli)/1000)
	case minMilli%step != 0 || maxMilli%step != 0:
		return Invalidf("whole GPUs are resized to whole GPUs: expected whole numbers, got %g to %g",
			float64(minMilli)/1000, float64(maxMilli)/1000)
	case r.GPUs == 0 && maxMilli > 999:
		return Invalidf("a fraction of a GPU is resized to a fraction: expected at most 0.999, got %g", float64(maxMilli)/1000)
	case r.GPUs > 0 && e.OnResize != ResizeRestart && minMilli != maxMilli:
		return Invalidf("another number of GPUs takes a restart: add --on-resize restart, with a --grace long enough to checkpoint")
	}
	return nil
}

// Resized returns the task's request with each member resized to milli thousandths of GPUs. It fails if that is
// outside the task's range.
func (s Spec) Resized(milli int) (Request, error) {
	r, requested := s.Request, s.Request.Milli
	if r.GPUs > 0 {
		requested = 1000 * r.GPUs
	}
	minMilli, maxMilli := cmp.Or(s.MinMilli, requested), cmp.Or(s.MaxMilli, requested)
	switch {
	case requested == 0:
		return r, Conflictf("a request for %s cannot be resized: only whole GPUs and fractions can", r)
	case milli != requested && minMilli == maxMilli:
		return r, Conflictf("the task agreed to no other size than %g GPUs: submit it with --min and --max",
			float64(requested)/1000)
	case milli < minMilli || milli > maxMilli:
		return r, Conflictf("the task agreed to %g to %g GPUs, not to %g: submit it with --min and --max",
			float64(minMilli)/1000, float64(maxMilli)/1000, float64(milli)/1000)
	case r.GPUs > 0 && milli%1000 != 0:
		return r, Invalidf("whole GPUs are resized to whole GPUs: expected a whole number, got %g", float64(milli)/1000)
	case r.GPUs > 0:
		r.GPUs = milli / 1000
	default:
		r.Milli = milli
	}
	return r, nil
}

// MoveKind is an action that the scheduler takes on a running task to reclaim or rebalance GPUs. The API and the
// metrics call all of these moves, even those that leave the task where it is.
type MoveKind string

// The kinds of moves. The idle action "yield" (IdleYield) leads to MoveRequeueIdle, not to the move of the same name.
const (
	MovePark            MoveKind = "park"
	MoveWake            MoveKind = "wake"
	MoveResizeInPlace   MoveKind = "resize"
	MoveResizeByRestart MoveKind = "restart"
	MoveMigrate         MoveKind = "move"  // migrate by a restart
	MovePreempt         MoveKind = "yield" // preempt and requeue
	MoveRequeueIdle     MoveKind = "back"  // requeue an idle task, or revoke an idle external lease
)

// PoolElastic is a pool's policy for idle and underused GPUs. Zero values select the defaults.
type PoolElastic struct {
	LowUtilisation         float64                 `json:"low,omitempty"`        // utilisation, from 0 to 1, below which a task is lightly loaded; default 0.6
	HighUtilisation        float64                 `json:"high,omitempty"`       // utilisation above which a task may grow; default 0.9
	TargetUtilisation      float64                 `json:"spare,omitempty"`      // utilisation below which a GPU has capacity to share; default 0.7
	IdleBelow              float64                 `json:"idle_below,omitempty"` // utilisation below which a task is idle; default 0.05
	OnIdle                 map[Class]IdleAction    `json:"on_idle,omitempty"`    // for tasks without their own idle action; default keep
	IdleTimeout            map[Class]time.Duration `json:"after,omitempty"`      // idle time after which the action applies even if no task is queued
	Cooldown               time.Duration           `json:"cooldown,omitempty"`   // minimum time between two moves of a task; default 2 min
	Exempt                 []string                `json:"exempt,omitempty"`     // tenants, and labels as key=value, that are exempt from reclaim
	MinSliceMilli          int                     `json:"smallest,omitempty"`   // smallest automatic slice, in thousandths of a GPU; default 1/7
	MaxSliceMilli          int                     `json:"largest,omitempty"`    // largest automatic slice; a task that needs more is not shrunk; default 1/2
	RestartNotice          time.Duration           `json:"warn,omitempty"`       // notice before a restart; default 30 s
	MaxPoolRestartsPerHour int                     `json:"per_hour,omitempty"`   // limit on the pool's restarts for resizes and migrations in any hour; default 60
	MaxTaskRestartsPerHour int                     `json:"per_task,omitempty"`   // the same limit for each task; default 2
	Guard                  Guard                   `json:"guard,omitzero"`       // thrashing thresholds for the fallback to static mode
}
