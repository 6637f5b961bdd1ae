package selector

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

const (
	// CheckEvery is how often the caller should ask Wishes.Due and Move.
	CheckEvery = time.Second

	// idleTime is the pause after which a model's conversations have probably ended.
	idleTime = 2 * time.Minute
	// overdueTime is how long a target is passed over before it displaces models that are in use.
	overdueTime = 10 * time.Minute
)

// Wishes holds the targets that new conversations have passed over. Their stand-ins get all requests, so without a wish
// nothing would load them again. The zero value is empty.
type Wishes struct{ all []wish }

type wish struct {
	target      string
	patience    time.Duration
	first, last work.Time // when it was passed over
}

// Add notes what a new conversation has skipped. It wishes for the best target that works, and for those before it.
// A wish for each would have them displace one another.
func (w *Wishes) Add(now work.Time, skipped []Skip, patience time.Duration) {
	for _, s := range skipped {
		if i := slices.IndexFunc(w.all, func(x wish) bool { return x.target == s.Target }); i >= 0 {
			w.all[i].last, w.all[i].patience = now, patience
		} else {
			w.all = append(w.all, wish{s.Target, patience, now, now})
		}
		if s.Reason == Slow || s.Reason == Queued {
			return
		}
	}
}

// Drop forgets the wishes for some targets.
func (w *Wishes) Drop(matches func(target string) bool) {
	w.all = slices.DeleteFunc(w.all, func(x wish) bool { return matches(x.target) })
}

// Pending reports whether there is any wish.
func (w *Wishes) Pending() bool { return len(w.all) > 0 }

// Due returns a target that should be loaded now, or "". It is only one, since its load changes the others' outlooks.
func (w *Wishes) Due(now work.Time, outlookOf Outlooks) (target string) {
	w.all = slices.DeleteFunc(w.all, func(x wish) bool {
		if target != "" {
			return false
		}
		o := outlookOf(x.target)
		isOverdue := now.Sub(x.first) >= overdueTime && now.Sub(x.last) < idleTime
		switch {
		case now.Sub(x.last) > overdueTime:
			return true
		case o.Failing:
			return false
		case o.Awake || o.Coming:
			return true
		case o.VictimsIdleFor >= idleTime || isOverdue:
			target = x.target
			return true
		}
		return o.Wait <= x.patience // The next conversation will wait for it.
	})
	return target
}
