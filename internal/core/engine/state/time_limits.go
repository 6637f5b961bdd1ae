package state

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A task's limits depend only on its spec and its pool's configuration, and never on the hardware. Otherwise a new card
// could shorten a running job. Admission.AddDefaults therefore narrows a request to the kinds that it could get.

// TimeLimit returns the run and idle limits for a task. One that accepts several kinds of GPU has the shortest of their
// limits, wherever it runs. The result's Kind is set if the rule that decides MaxRun names one.
func (p *Pool) TimeLimit(s *work.Spec) (limit work.TimeLimit) {
	if s.Request.NeedsNoGPU() || !p.HasKindLimits() {
		return p.firstLimits(s, func(string) bool { return false })
	}
	if len(s.Request.Models) == 0 { // It could get the kind of any rule, or one that no rule names.
		limit = p.firstLimits(s, func(string) bool { return false })
		for i := range p.TimeLimits {
			limit = shortestOf(limit, p.firstLimits(s, func(kind string) bool { return kind == p.TimeLimits[i].Kind }))
		}
	}
	for _, model := range s.Request.Models {
		limit = shortestOf(limit, p.firstLimits(s, func(kind string) bool { return work.IsKind(kind, model) }))
	}
	return limit
}

// firstLimits takes each limit from the first matching entry that sets it, so that a user cannot escape one limit by
// choosing a class that has only the other. A matching entry that sets nothing exempts the task from all later entries.
func (p *Pool) firstLimits(s *work.Spec, isOnKind func(kind string) bool) (limit work.TimeLimit) {
	for i := range p.TimeLimits {
		entry := &p.TimeLimits[i]
		skipsModels := s.IsModelWorker() && len(entry.Tenants) == 0 // Only a rule that names the models limits them.
		if skipsModels || !entry.AppliesTo(s) || entry.Kind != "" && !isOnKind(entry.Kind) {
			continue
		}
		if entry.MaxRun == 0 && entry.MaxIdle == 0 && entry.DefaultRun == 0 {
			break
		}
		if limit.MaxRun == 0 && entry.MaxRun > 0 {
			limit.MaxRun, limit.Kind = entry.MaxRun, entry.Kind
		}
		limit.MaxIdle = cmp.Or(limit.MaxIdle, entry.MaxIdle)
		limit.DefaultRun = cmp.Or(limit.DefaultRun, entry.DefaultRun)
	}
	return limit
}

func shortestOf(a, b work.TimeLimit) work.TimeLimit {
	shorter := func(x, y time.Duration) time.Duration { return min(cmp.Or(x, y), cmp.Or(y, x)) } // 0 is unlimited.
	if LongerLimit(a.MaxRun, b.MaxRun) {
		a.MaxRun, a.Kind = b.MaxRun, b.Kind
	}
	a.MaxIdle, a.DefaultRun = shorter(a.MaxIdle, b.MaxIdle), shorter(a.DefaultRun, b.DefaultRun)
	return a
}

// ValidateTimeLimit refuses a time limit above the pool's.
func (p *Pool) ValidateTimeLimit(s *work.Spec) error {
	limit := p.TimeLimit(s)
	requested := max(s.MaxRuntime, s.MinRuntime)
	if s.RuntimeLimitExempt || limit.MaxRun == 0 || requested <= limit.MaxRun {
		return nil
	}
	where, advice := "in pool "+p.Name, "request less"
	if limit.Kind != "" {
		where = "on the kind " + limit.Kind + " " + where
		advice += ", name only a kind that allows more (gpupool pools lists the limits)"
	}
	return work.OverLimitf("the time limit for this task is %s %s, and it requests %s: %s, or ask an admin to raise the limit",
		work.FormatDuration(limit.MaxRun), where, work.FormatDuration(requested), advice)
}

// DefaultRun is the time limit of a task whose user states none, or 0 if that is simply the pool's limit.
func (p *Pool) DefaultRun(s *work.Spec) time.Duration {
	limit := p.TimeLimit(s)
	if cmp.Or(s.Class, work.Training) != work.Training || s.IsExternalLease() || !LongerLimit(limit.MaxRun, limit.DefaultRun) {
		return 0
	}
	return limit.DefaultRun
}
