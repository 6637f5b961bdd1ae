package apitype

import (
	"maps"
	"math"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// defaultLeaseTTL is how long a lease lasts without a renewal.
const defaultLeaseTTL = time.Minute

// Work parses the spec into the scheduler's internal type, and returns an error for the first invalid
// field. The server makes further checks, such as those of quotas.
func (s TaskSpec) Work() (work.Spec, error) {
	out := work.Spec{
		Name:    s.Name,
		Tenant:  s.Tenant,
		Pool:    s.Pool,
		Class:   work.Class(s.Class),
		Command: s.Command,
		Dir:     s.Dir,
		Env:     s.Env,
		Secrets: s.Secrets,
	}
	var err error
	if out.Priority, err = work.ParsePriority(s.Priority); err != nil {
		return out, err
	}

	gpus, maximum, err := splitRange(s.GPUs, s.Max)
	if err != nil {
		return out, err
	}
	if out.Request, err = parseRequest(gpus, s.GPUMemory, s.Isolation, s.Members, s.CPUs, s.Memory); err != nil {
		return out, err
	}
	out.Request.Spread = s.Spread
	if out.Elastic, err = s.parseElastic(maximum); err != nil {
		return out, err
	}
	if err := out.Elastic.Validate(out.Request); err != nil {
		return out, err
	}
	if out.Container, err = s.parseContainer(); err != nil {
		return out, err
	}

	out.Stdin = s.Stdin
	out.SeparateStderr = s.Split
	out.SignalLeaderOnly = s.SignalTo == "leader"
	out.SignalAll = s.SignalTo == "all"
	if !out.SignalLeaderOnly && s.SignalTo != "" && !out.SignalAll {
		return out, work.Invalidf("unknown signal target %q: use all or leader", s.SignalTo)
	}
	if out.Terminal, err = work.ParseTerminal(s.Terminal); err != nil {
		return out, err
	}
	if s.Terminal != "" && out.Class == "" {
		out.Class = work.Interactive
	}
	if out.Grace, err = parseDuration("grace", s.Grace); err != nil {
		return out, err
	}
	if out.TTL, err = parseTTL(s.TTL); err != nil {
		return out, err
	}
	return s.addScheduling(out)
}

// addScheduling adds the task's time limits, dependencies and array.
func (s TaskSpec) addScheduling(out work.Spec) (work.Spec, error) {
	limit, err := work.ParseTimeLimit(s.MaxRuntime)
	if err != nil {
		return out, work.Invalidf("invalid max_runtime %q: expected %s", s.MaxRuntime, work.TimeLimitForms)
	}
	out.MaxRuntime = limit
	for _, x := range []struct {
		name, text string
		to         *time.Duration
	}{
		{"estimate", s.Estimate, &out.Estimate},
		{"checkpoint_every", s.Checkpoint, &out.CheckpointInterval},
	} {
		var err error
		if *x.to, err = parseDuration(x.name, x.text); err != nil {
			return out, err
		}
	}
	if s.Deadline != "" {
		var err error
		if out.Deadline, err = parseTime("deadline", s.Deadline); err != nil {
			return out, err
		}
	}
	out.Retries = s.Retries
	out.After = taskIDs(s.After)
	out.AfterAny = taskIDs(s.AfterAny)
	out.Hold = s.Hold
	if s.Array != "" {
		a, err := work.ParseArray(s.Array)
		if err != nil {
			return out, err
		}
		out.Array = &a
	}
	err = s.addBatch(&out)
	return out, err
}

func taskIDs(numbers []uint64) (out []work.TaskID) {
	for _, n := range numbers {
		out = append(out, work.TaskID(n))
	}
	return out
}

// Work parses the spec into the scheduler's internal type, and returns an error for the first invalid
// field. The server makes further checks, such as those of quotas.
func (s LeaseSpec) Work() (work.Spec, error) {
	out := work.Spec{
		Name:     s.Name,
		Tenant:   s.Tenant,
		Pool:     s.Pool,
		Class:    work.Class(s.Class),
		LeaseTTL: defaultLeaseTTL,
		Elastic:  work.Elastic{Revocable: s.GivesBack, NoShare: s.NoShare, Labels: maps.Clone(s.Labels)},
	}
	var err error
	if out.Priority, err = work.ParsePriority(s.Priority); err != nil {
		return out, err
	}
	if out.Request, err = parseRequest(s.GPUs, s.GPUMemory, s.Isolation, s.Members, s.CPUs, s.Memory); err != nil {
		return out, err
	}
	if err := out.Elastic.Validate(out.Request); err != nil {
		return out, err
	}

	// Most is the maximum number of members (max_members), or 0 for a lease of a fixed size.
	if minimum := max(s.Members, 1); s.Most > minimum {
		// The scheduler sees an elastic lease as an array: index 0 holds the required members, and each further index
		// one optional member. For example, a lease of 2 to 5 members has the indices 0 to 3.
		out.Array = &work.Array{Last: s.Most - minimum}
	} else if s.Most > 0 && s.Most < minimum {
		return out, work.Invalidf("a lease of %d members cannot have a maximum of %d", minimum, s.Most)
	}
	if out.TTL, err = parseTTL(s.TTL); err != nil {
		return out, err
	}
	if out.Grace, err = parseDuration("grace", s.Grace); err != nil {
		return out, err
	}
	switch {
	case s.Grace != "" && !s.GivesBack: // GivesBack means that the holder releases the lease when it is preempted.
		return out, work.Invalidf("grace applies only to a preemptible lease: set gives_back, or omit grace")
	case s.Grace != "" && out.Grace < time.Second:
		return out, work.Invalidf("grace %s is too short: expected 1s or more", s.Grace)
	}

	if s.LeaseTTL != "" {
		if out.LeaseTTL, err = parseDuration("lease_ttl", s.LeaseTTL); err != nil {
			return out, err
		}
		if out.LeaseTTL < time.Second {
			return out, work.Invalidf("lease_ttl %s is too short: expected 1s or more, and renew at half of it", s.LeaseTTL)
		}
	}
	return out, nil
}

// parseRequest parses the resource fields that tasks and leases share. The default is one whole GPU.
func parseRequest(gpus, gpuMemory, isolation string, members int, cpus float64, memory string) (work.Request, error) {
	if gpus == "" {
		gpus = "1"
		if gpuMemory != "" { // Memory alone requests a fraction of that size.
			gpus = gpuMemory
			gpuMemory = ""
		}
	}
	r, err := work.ParseGPUs(gpus)
	if err != nil {
		return r, err
	}
	if gpuMemory != "" {
		if r.GPUMemMiB > 0 {
			return r, work.Invalidf("GPU memory is given twice, as gpus %s and as gpu_memory %s: omit one", gpus, gpuMemory)
		}
		if r.GPUMemMiB, err = work.ParseMiB(gpuMemory); err != nil {
			return r, err
		}
	}
	if math.IsNaN(cpus) || cpus < 0 || cpus > 1e6 {
		return r, work.Invalidf("%g CPUs is out of range: expected 0 or more cores", cpus)
	}
	r.CPUMilli = int64(math.Ceil(cpus * 1000))
	if memory != "" {
		if r.MemMiB, err = work.ParseMiB(memory); err != nil {
			return r, err
		}
	}
	r.Isolation = work.Isolation(isolation)
	r.Members = members
	return r, r.Validate()
}

// Work parses the new priority, time limit and queue TTL. A result is nil if it does
// not change, and a duration is 0 for no limit.
func (c TaskChange) Work() (priority *work.Priority, maxRuntime, ttl *time.Duration, err error) {
	if c.Priority != "" {
		p, err := work.ParsePriority(c.Priority)
		if err != nil {
			return nil, nil, nil, err
		}
		priority = &p
	}
	if c.MaxRuntime != "" {
		limit, err := work.ParseTimeLimit(c.MaxRuntime)
		if err != nil {
			return nil, nil, nil, work.Invalidf("invalid max_runtime %q: expected %s", c.MaxRuntime, work.TimeLimitForms)
		}
		maxRuntime = &limit
	}
	if ttl, err = parseLimitChange("ttl", c.TTL); err != nil {
		return nil, nil, nil, err
	}
	return priority, maxRuntime, ttl, nil
}

// Extends reports whether MaxRuntime is added to the task's present time limit.
func (c TaskChange) Extends() bool { return strings.HasPrefix(strings.TrimSpace(c.MaxRuntime), "+") }

// parseLimitChange parses the new value of a limit. It returns nil for an empty text, and 0 for "none".
func parseLimitChange(field, text string) (limit *time.Duration, err error) {
	if text != "" {
		limit = new(time.Duration)
		if !strings.EqualFold(text, "none") {
			*limit, err = parseDuration(field, text)
		}
	}
	return limit, err
}

// parseTTL parses a queue TTL. "none" becomes a negative duration, which the scheduler reads as no limit.
func parseTTL(s string) (time.Duration, error) {
	if strings.EqualFold(s, "none") {
		return -1, nil
	}
	return parseDuration("ttl", s)
}

// parseTime parses a time within the range of the scheduler's clock.
func parseTime(field, s string) (work.Time, error) {
	t, err := time.Parse(time.RFC3339, s)
	if err != nil || t.Year() < 1970 || t.Year() > 2200 {
		return 0, work.Invalidf("invalid %s %q: expected a time in RFC 3339, such as 2026-12-03T08:00:00Z", field, s)
	}
	return work.TimeOf(t), nil
}

func parseDuration(field, s string) (time.Duration, error) {
	if s == "" {
		return 0, nil
	}
	d, err := work.ParseDuration(s)
	if err != nil || d < 0 {
		return 0, work.Invalidf("invalid %s %q: expected a duration such as 30s, 1h30m or 2d", field, s)
	}
	return d, nil
}
