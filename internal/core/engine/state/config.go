package state

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Config configures an engine. Zero values select the defaults.
type Config struct {
	Models       []*gpu.Geometry // GPU models that are known without a driver
	AllocTimeout time.Duration   // from placement to running; default 30 s, negative for none
	AllocRetries int             // failed allocations before a task backs off, and GPU failures before it fails; default 5
	MaxSharers   int             // the most tasks on one shared GPU; default 4
	Topology     []string        // host labels that name topology domains, widest first; default rack
	Grace        time.Duration   // from SIGTERM to SIGKILL unless the task sets it; default 10 s
	MaxGrace     time.Duration   // the longest grace period that a task may set; default 10 min, at least Grace
	KeepEnded    int             // ended tasks that are retained; default 10,000
	Rules        Rules           // baseline policies, for benchmarks (baselines.go)
	Forecast     forecast.Config // how run times are predicted
}

func (c Config) withDefaults() Config {
	c.AllocTimeout = cmp.Or(c.AllocTimeout, 30*time.Second)
	c.AllocRetries = cmp.Or(c.AllocRetries, 5)
	c.MaxSharers = cmp.Or(c.MaxSharers, placement.DefaultMaxSharers)
	c.KeepEnded = cmp.Or(c.KeepEnded, 10_000)
	c.Grace = cmp.Or(c.Grace, 10*time.Second)
	c.MaxGrace = max(cmp.Or(c.MaxGrace, work.DefaultMaxGrace), c.Grace)
	if c.Topology == nil {
		c.Topology = []string{"rack"}
	}
	return c
}

// GraceOf is the time between a task's stop signal and SIGKILL. The Config must be an engine's, which has its defaults.
func (c *Config) GraceOf(s *work.Spec) time.Duration {
	if s.Grace > 0 {
		return min(s.Grace, c.MaxGrace) // the configuration may have changed since submission
	}
	if s.AskedForRequeue() { // sbatch has no option for the grace period.
		return min(c.BorrowerGrace(), c.MaxGrace)
	}
	return c.Grace
}

// Rules describe a baseline scheduler. The zero value is gpupool's own.
type Rules struct {
	// SortKey returns a task's sort key, lower first, given its predicted run time and attained GPU time.
	SortKey func(t *Task, runTime, attained time.Duration) work.Time
	// HeadStart returns the amount to subtract from the sort keys of a tenant's tasks, given its usage and entitlement
	// as fractions of the pool. It is ignored unless SortKey is set.
	HeadStart func(used, entitled float64) work.Time
	// ShouldPreempt reports whether a running task is preempted for a queued task, given the attained GPU time of each.
	ShouldPreempt func(running, queued time.Duration) bool

	Backfill BackfillPolicy
}

// BackfillPolicy says which tasks may start ahead of a task that does not fit.
type BackfillPolicy int

// The backfill policies.
const (
	BackfillWithReservation BackfillPolicy = iota // tasks that do not delay the blocked task (filter/backfill.go)
	BackfillNone                                  // none that could use the same GPU models
	BackfillAny                                   // any task that fits
)
