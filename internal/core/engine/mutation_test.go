package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// A mutator injects a bug. It receives each fact and returns the one to apply instead, or nil. The engine still
// outputs the original.
type mutator func(*Engine) func(Fact) Fact

type mutation struct {
	invariant, bug string
	mutator        mutator
	want           string
	blind          bool // where comparing whole states would report it first
}

// mutations has at least one bug for each invariant of Engine.Check and Ledger, with the expected error. Those of
// quotas and the queue are in queueMutations.
var mutations = []mutation{
	{"slices never overlap", "every slice starts at the same unit", onPlaced(func(_ *Engine, f Placed) Placed {
		for _, p := range f.Parts {
			for i := range p.Slices {
				p.Slices[i].Start = 0
			}
		}
		return f
	}), "overlaps another slice", false},
	{"always a legal MIG layout", "large slices start anywhere", onPlaced(func(_ *Engine, f Placed) Placed {
		for _, p := range f.Parts {
			for i, s := range p.Slices {
				if s.Profile == "3g.40gb" {
					p.Slices[i].Start = 2
				}
			}
		}
		return f
	}), "3g.40gb may not start there", false},
	{"a lease's slices exist", "slices are freed when the process starts", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if s, ok := f.(Started); ok {
				_, p := e.env.Part(s.Owner)
				e.env.Cluster.Free(s.Owner, p.Part)
			}
			return f
		}
	}, "the cluster has allocated 0", false},
	{"a slice belongs to one lease", "an allocated GPU is allocated again", onPlaced(func(e *Engine, f Placed) Placed {
		for _, g := range e.env.Cluster.GPUs {
			for i, s := range f.Parts[0].Slices {
				if g.Mode == gpu.ModeWhole && s.Mode == gpu.ModeWhole && g.Host == f.Parts[0].Host {
					f.Parts[0].Slices[i].GPU = g.Number
					return f
				}
			}
		}
		return f
	}), "2 tasks on a whole GPU", false},
	{"every allocation has a lease", "a lease is dropped before its slices are freed", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if o, ok := f.(Freed); ok {
				_, p := e.env.Part(o.Owner)
				p.Phase = PhaseFreed
				return nil
			}
			return f
		}
	}, "which has no lease", false},
	{"tenants share a GPU only by MIG or cross-tenant time-slicing", "a share is placed on another tenant's GPU", onPlaced(func(e *Engine, f Placed) Placed {
		for _, g := range e.env.Cluster.GPUs {
			s := f.Parts[0].Slices
			if len(s) == 1 && s[0].Mode == gpu.ModeShared && g.Mode == gpu.ModeShared && g.SharingKey != e.env.Tasks[f.Task].Spec.Tenant && g.Host == f.Parts[0].Host &&
				g.AllocatedMilli+s[0].Milli <= 1000 && g.SharesMemMiB+s[0].Share.MemMiB <= e.env.Cluster.Geometry(g.Number).Model.MemoryMiB { // it fits
				s[0].GPU = g.Number
			}
		}
		return f
	}), "in mode shared serves tenants", false},
	{"tenants share a GPU only by MIG or cross-tenant time-slicing", "disabling the setting has no effect", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if p, ok := f.(PoolSet); ok && !p.Pool.CrossTenantTimeSlicing {
				e.record(f)
				e.env.Cluster.SetCrossTenantSharing(p.Pool.Name, true)
				return nil
			}
			return f
		}
	}, "in mode shared serves tenants", false},
	{"booked GPUs are exclusive to their tenant", "placement ignores bookings", onPlaced(func(e *Engine, f Placed) Placed {
		for _, b := range e.bookings.All() {
			for _, n := range b.GPUs {
				s := f.Parts[0].Slices
				if g := e.env.Cluster.GPUs[n]; e.env.Now > b.From && b.Tenant != e.env.Tasks[f.Task].Spec.Tenant && len(s) == 1 && s[0].Mode == gpu.ModeWhole && len(g.Allocations) == 0 && g.Host == f.Parts[0].Host {
					s[0].GPU = n
				}
			}
		}
		return f
	}), "was placed there since", false},
	{"at most 4 tasks share a GPU", "placement does not count sharers", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			switch f.(type) {
			case Submitted, Freed:
				e.env.Cluster.MaxSharers = 10 // while it looks for a place
			default:
				e.env.Cluster.MaxSharers = e.env.Cfg.MaxSharers
			}
			return f
		}
	}, "tasks share", false},
	{"every gang member is placed", "the last member gets no allocation", onPlaced(func(_ *Engine, f Placed) Placed {
		f.Parts = f.Parts[:max(len(f.Parts)-1, 1)]
		return f
	}), "parts for a gang of", false},
	{"a gang starts all or nothing", "a member starts before the others are ready", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if c, ok := f.(SlicesCreated); ok {
				if _, p := e.env.Part(c.Owner); p != nil {
					p.Phase = state.PhaseStarting
					return nil
				}
			}
			return f
		}
	}, "members were started", false},
	{"no acknowledged task is lost", "the submission is not applied", drop(func(f Fact) bool { _, ok := f.(Submitted); return ok }), "was accepted twice", false},
	{"no acknowledged task is lost", "a requeued task is not enqueued", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if b, ok := f.(StateChanged); ok && b.State == work.Queued {
				e.record(f)
				t := e.env.Tasks[b.Task]
				e.pools.Dequeue(t)
				return nil
			}
			return f
		}
	}, "queued: false", false},
	{"no acknowledged task is lost", "a terminal state is not applied", drop(func(f Fact) bool { b, ok := f.(StateChanged); return ok && b.State.Terminal() }), "may not go from", false},
	{"no task runs twice at the same epoch", "a start is not recorded and is repeated", drop(func(f Fact) bool { _, ok := f.(Started); return ok }), "was started twice", false},
	{"no task runs twice at the same epoch", "the epoch is reused after a requeue", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if b, ok := f.(StateChanged); ok && b.State == work.Queued {
				e.env.Tasks[b.Task].Epoch--
			}
			return f
		}
	}, "was used before", false},
	{"a tenant stays within its quota limit", "LimitGPUs is ignored", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if t, ok := f.(TenantSet); ok {
				t.Tenant.LimitGPUs = 0
				return t
			}
			return f
		}
	}, "its limit is", false},
	{"a tenant stays within its quota limit", "freed usage is subtracted twice", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if o, ok := f.(Freed); ok {
				_, p := e.env.Part(o.Owner)
				e.quota.AddUsage(e.env.Tasks[o.Owner.Task].Spec.Tenant, quota.Usage{Milli: -p.Milli()})
			}
			return f
		}
	}, "tenant", false},
	{"free + leased + broken = all", "a host joins a nonexistent pool", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if h, ok := f.(HostJoined); ok && h.Host.Name == "h1" {
				h.Pool = "nowhere"
				return h
			}
			return f
		}
	}, "GPUs are free by count and", false},
	{"replaying the journal gives the same state", "a lease expiry differs from the journal", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if r, ok := f.(Renewed); ok {
				r.Expires++
				return r
			}
			return f
		}
	}, "replaying the journal gives another state", false},
	{"replaying the journal gives the same state", "something is changed without a fact", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if c, ok := f.(SlicesCreated); ok {
				e.env.Tasks[c.Owner.Task].AllocFailures++
			}
			return f
		}
	}, "replaying the journal gives another state", false},
	{"replaying the journal gives the same state", "a deadline is not set", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if r, ok := f.(FreeRetry); ok {
				_, p := e.env.Part(r.Owner)
				p.FailedCommands = r.FailedCommands
				p.RetryAt = r.RetryAt
				p.LastError = r.Err
				return nil
			}
			return f
		}
	}, "other deadlines are kept", false},
	{"no schedulable task stays queued", "freed capacity triggers no scheduling pass", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if _, ok := f.(Freed); !ok {
				return f
			}
			e.record(f)
			for _, p := range e.pools.ByName {
				p.NeedsPass = false
			}
			return nil
		}
	}, "waits and could be placed", false},
}

// onPlaced changes copies of placements before they are applied.
func onPlaced(change func(*Engine, Placed) Placed) mutator {
	return func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			p, ok := f.(Placed)
			if !ok {
				return f
			}
			p.Parts = slices.Clone(p.Parts)
			for i := range p.Parts {
				p.Parts[i].Slices = slices.Clone(p.Parts[i].Slices)
			}
			return change(e, p)
		}
	}
}

func drop(which func(Fact) bool) mutator {
	return func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if which(f) {
				return nil
			}
			return f
		}
	}
}

// crashing runs a history in which a mutation may also break the engine itself.
func crashing(seed uint64, x mutation) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v", r)
		}
	}()
	w := newWorld(seed)
	w.deep, w.skipComparison = seed%10 == 0, x.blind
	return w.play(bounded(x.mutator))
}

// bounded ends a history in which a mutation makes the scheduler loop, before its facts fill the host's memory.
func bounded(m mutator) mutator {
	const most = 20_000 // A whole history has a few thousand at most.
	return func(e *Engine) func(Fact) Fact {
		change, facts := m(e), 0
		return func(f Fact) Fact {
			facts++
			if facts > most {
				panic("a step does not end")
			}
			return change(f)
		}
	}
}

// reportingHistories has the history that last reported each bug that few histories show, counted from 1. The search
// begins there. A stale entry only costs time: copy the new number from the test's log.
func reportingHistories() map[string]uint64 {
	return map[string]uint64{
		"host changes do not invalidate the cache":        188,
		"a tenant reclaims more than its quota":           39,
		"the reservation loses its victims":               138,
		"the task stays on a host with too few GPUs":      72,
		"an external lease holder is not notified":        36,
		"a plan outlives its lease":                       22,
		"a resize continues while the lease closes":       104,
		"a shrink frees capacity before it completes":     42,
		"MinRuntime is ignored":                           183,
		"another tenant's quota is ignored":               490,
		"a requeue clears the start time":                 178,
		"a non-preemptible task gets a parked task's GPU": 44,
		"a reserved GPU is released":                      244,
		"LimitGPUs is ignored":                            52,
		"a share is placed on another tenant's GPU":       46,
		"placement ignores bookings":                      37,
		"disabling the setting has no effect":             195,
	}
}

// TestPlantedBugs shows for each invariant that the checks report its bug.
func TestPlantedBugs(t *testing.T) {
	hosttest.Long(t)
	const most = 1000 // a few bugs need hundreds
	for _, x := range slices.Concat(mutations, queueMutations, resizeMutations, healthMutations, preemptionMutations) {
		resizing := slices.ContainsFunc(resizeMutations, func(y mutation) bool { return y.bug == x.bug })
		t.Run(strings.ReplaceAll(x.invariant+": "+x.bug, " ", "_"), func(t *testing.T) {
			t.Parallel()
			other := ""
			first := max(reportingHistories()[x.bug], 1) - 1
			for i := range uint64(most) {
				n := (first + i) % most
				seed := n
				if resizing { // where that happens
					seed = 4*seed + 1
				}
				err := crashing(seed, x)
				if err == nil {
					continue
				}
				if strings.Contains(err.Error(), x.want) {
					t.Logf("reported by history %d of %d: %.200s", n+1, most, err)
					return
				}
				other = err.Error()
			}
			t.Errorf("none of %d histories reports %q; the last other report: %.300s", most, x.want, other)
		})
	}
}

// facts plays a history and returns every fact of it, encoded.
func facts(seed uint64, p mutator) ([]string, error) {
	w := newWorld(seed)
	w.keep = true
	err := w.play(p)
	return w.facts, err
}

// TestSameEventsSameFacts plays histories twice: the same events give the same
// facts, byte for byte.
func TestSameEventsSameFacts(t *testing.T) {
	n := uint64(100)
	if testing.Short() {
		n = 8
	}
	for seed := range n {
		if err := twice(seed, nil); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

// TestNondeterminismIsDetected checks that the determinism test detects a decision that depends on state outside the engine.
func TestNondeterminismIsDetected(t *testing.T) {
	const most = 100
	calls := 0
	chance := func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if s, ok := f.(Submitted); ok {
				calls++
				s.Spec.Priority = work.Priority(calls % work.NumPriorities)
				return s
			}
			return f
		}
	}
	for seed := range uint64(most) {
		if err := twice(seed, chance); err != nil && strings.Contains(err.Error(), "the same events gave") {
			t.Logf("reported by history %d of %d: %.300s", seed+1, most, err)
			return
		}
	}
	t.Errorf("none of %d histories that were played twice differed", most)
}

func twice(seed uint64, p mutator) error {
	once, err := facts(seed, p)
	again, errAgain := facts(seed, p)
	for i := range min(len(once), len(again)) {
		if once[i] != again[i] {
			return fmt.Errorf("the same events gave other facts, first at %d:\n%s\n%s", i, once[i], again[i])
		}
	}
	if len(once) != len(again) {
		return fmt.Errorf("the same events gave %d facts, then %d", len(once), len(again))
	}
	if err == nil {
		err = errAgain
	}
	return err
}
