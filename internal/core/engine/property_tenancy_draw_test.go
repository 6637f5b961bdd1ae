package engine

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// drawPool draws the server's default pool, the examples of docs/scheduling.md on top of it, or random keys.
func drawPool(r *rand.Rand) work.Pool {
	p := work.Pool{TTL: time.Hour, MinRuntime: testMinRuntime, PreemptPerHour: 60, HostShare: 0.75, MaxQueueLength: 1000, BackPressureFraction: 0.8, BacklogThreshold: 10,
		Booking: work.BookingRules{MaxDuration: 24 * time.Hour, MaxAdvance: 14 * 24 * time.Hour, MaxPerTenant: 3, UnusedTimeout: 15 * time.Minute}}
	switch r.IntN(6) {
	case 0:
		p.HighPriority = work.HighPriorityRule{Restricted: true, Tenants: []string{"c"}}
	case 1:
		p.LatencyReserveGPUs = 1
		p.TimeLimits = []work.TimeLimit{{Class: work.Interactive, MaxIdle: 2 * time.Hour}, {Tenants: []string{"c"}, MaxRun: 8 * time.Hour}, {MaxRun: 72 * time.Hour}}
	case 2, 3:
		p.Mode = pickOf(r, work.Dynamic, work.Dynamic, work.Dynamic, work.Static, work.Shadow)
		p.OnKubernetes = r.IntN(10) == 0
		p.PriorityWeight = new(pickOf(r, 0, 0.3, 1))
		p.TTL = pickOf(r, 0, 20*time.Minute)
		p.MinRuntime = pickOf(r, 0, time.Minute, testMinRuntime)
		p.PreemptPerHour = pickOf(r, 0, 3)
		p.HostShare = pickOf(r, 0, 0.5, 0.75)
		p.LatencyReserveGPUs = pickOf(r, 0, 0, 0.5, 2)
		p.CrossTenantTimeSlicing = r.IntN(3) == 0
		p.PreemptLower = r.IntN(2) == 0
		p.RequeueByDefault = p.PreemptPerHour == 0
		p.HighPriority.Restricted = r.IntN(4) == 0
		p.TimeLimits = pickOf(r, nil, []work.TimeLimit{{MaxRun: time.Hour}})
		p.Elastic.OnIdle = pickOf(r, nil, map[work.Class]work.IdleAction{work.Interactive: work.IdlePark})
	}
	return p
}

// drawTenants draws no quotas at all for half of the histories. Guarantees never add up to more than training can have.
func drawTenants(r *rand.Rand, p work.Pool, model string) []work.Tenant {
	all := []work.Tenant{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d"}}
	if r.IntN(2) == 0 {
		return all
	}
	own := 1 + r.IntN(5)
	all[0].GuaranteeGPUs = float64(own)
	all[0].LimitGPUs = pickOf(r, 0, float64(own), 8)
	all[1].GuaranteeGPUs = float64(r.IntN(int(8-p.LatencyReserveGPUs) - own + 1))
	all[2].LimitGPUs = pickOf(r, 0, 0.5, 1, 2)
	all[3].LimitModels = pickOf(r, nil, map[string]float64{model: 4})
	all[3].Weight = pickOf(r, 0, 5.0)
	return all
}

// rarerOptions adds to a neighbour's task one of the options that greedySpec leaves out.
func (n *neighbourhood) rarerOptions(s *work.Spec) {
	switch r := n.rng; r.IntN(16) {
	case 0:
		s.Request = work.Request{GPUMemMiB: pickOf[int64](r, 2<<10, 20<<10)}
		s.Array = &work.Array{Last: 5}
	case 1:
		s.TTL = pickOf(r, -1, n.minutes(30))
	case 2:
		s.SubPriority, s.Preempts = r.Int32(), pickOf(r, work.PreemptLower, work.PreemptNever)
	case 3:
		s.Begin = n.now.Add(n.minutes(30))
	case 4:
		s.TimeoutRequeues = 2
	case 5:
		s.NoShare = true
	case 6:
		s.OnResize, s.MinMilli = work.ResizeRestart, 1000
	case 7:
		s.Hold = true
	case 8, 9:
		s.Requeue = new(!s.NoPreempt)
	case 10:
		if !s.IsExternalLease() {
			s.MinRuntime = max(s.MaxRuntime/4, time.Second)
		}
	}
}

// TestTenancyDrawsEveryOption fails when a new task option or pool key is neither drawn nor listed here.
func TestTenancyDrawsEveryOption(t *testing.T) {
	notDrawn := strings.Fields(strings.Join([]string{
		// These reach only the runner or the user.
		"Spec.Dir Spec.Env Spec.Secrets Spec.IdempotencyKey Spec.Trace Spec.User Spec.ShellEnvName Spec.Webhook Spec.Scripts Spec.SignalLeaderOnly Spec.SignalAll Spec.Container Spec.Streams Elastic.Signal",
		// These keep a task out of the queue, as Begin and Hold do.
		"Spec.After Spec.AfterAny Spec.AfterFailure Spec.AfterEach Spec.AfterSingle",
		// A user cannot set these, or they have no effect without an admin's exemption.
		"Spec.RuntimeLimitExempt Spec.TTLIsPoolDefault Spec.AdoptedWorkload Spec.BatchPods Spec.InferredGang Request.QuotaOnlyMilli Request.Indexes Request.BesideMiB Elastic.Labels",
		"Spec.AwaitsHost Spec.NewHostGPUMiB Spec.ByOwner Spec.ByTask Spec.ByAdmin Spec.ByToken Spec.ByPerson",
		// These only select values for Request.Models and MaxRuntime, as TestDefaultsAreNoNewPolicy shows.
		"Spec.Groups Pool.DefaultKind",
		// These choose among hosts, models and pools, and a guarantee promises none in particular.
		"Spec.PreferHosts Spec.AvoidHosts Request.Spread Request.Models Request.Hosts Request.NodeSet Pool.Name Pool.Hosts Pool.BorrowFrom Pool.LendGPUs Pool.ScaleOutEvery Pool.ConfigPosition Pool.Successors",
	}, " "))
	n, drawn := newTenancy(1, nil), map[string]bool{}
	for range 2000 {
		s, p := n.greedySpec(), drawPool(n.rng)
		p.ReserveAfter = drawReserveAfter(firstPatientSeed)
		for _, x := range []any{s, s.Request, s.Elastic, p} {
			for field, value := range reflect.ValueOf(x).Fields() {
				name := reflect.TypeOf(x).Name() + "." + field.Name
				drawn[name] = drawn[name] || !value.IsZero()
			}
		}
	}
	for name, is := range drawn { // map order is irrelevant: the iterations are independent
		if listed := slices.Contains(notDrawn, name); is == listed {
			t.Errorf("%s: drawn %t, listed as irrelevant %t; want exactly one of those", name, is, listed)
		}
	}
}
