package engine

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/test/exemptions"
)

// drawLabPool changes each of the installed settings with a chance of about a third. One lab in five keeps them all.
func drawLabPool(r *rand.Rand, installed work.Pool) work.Pool {
	p := installed
	if r.IntN(5) == 0 {
		return p
	}
	maxIdle := pickOf(r, 10*time.Minute, 2*time.Hour)
	p.TimeLimits = pickOf(r, nil, []work.TimeLimit{{MaxIdle: maxIdle}},
		[]work.TimeLimit{{Class: work.Interactive, MaxIdle: maxIdle}, {Tenants: []string{"c"}, MaxRun: 8 * time.Hour}, {MaxRun: 72 * time.Hour}})
	for _, change := range []func(){
		func() { p.Mode = pickOf(r, work.Static, work.Shadow, work.Dynamic) },
		func() { p.TTL = time.Hour },
		func() { p.PriorityWeight = new(pickOf(r, 0, 0.3, 1)) },
		func() { p.MaxQueueLength, p.BackPressureFraction = 40, 0.5 },
		func() { p.BacklogThreshold = 3 },
		func() { p.LatencyReserveGPUs = pickOf(r, 0.5, 1, 2) },
		func() { p.MinRuntime = pickOf(r, 0, time.Hour) },
		func() { p.CrossTenantTimeSlicing = true },
		func() { p.PreemptPerHour = 1 },
		func() { p.PreemptLower = true },
		func() { p.RequeueByDefault = r.IntN(2) == 0 },
		func() { p.HostShare = 0.5 },
		func() { p.HighPriority = work.HighPriorityRule{Restricted: true, Tenants: []string{"c"}} },
		func() { p.Booking.UnusedTimeout = 2 * time.Hour },
		func() {
			action := pickOf(r, work.IdlePark, work.IdlePark, work.IdleStop, work.IdleYield, work.IdleShare)
			p.Elastic.OnIdle = map[work.Class]work.IdleAction{pickOf(r, work.Interactive, work.Training): action}
		},
		func() {
			p.Elastic.IdleTimeout = map[work.Class]time.Duration{work.Interactive: pickOf(r, 5*time.Minute, 3*time.Hour)}
		},
		func() { p.Elastic.IdleBelow = 0.2 },
		func() { p.Elastic.Cooldown = time.Hour },
		func() { p.Elastic.Exempt = []string{"d"} },
	} {
		if r.IntN(3) == 0 {
			change()
		}
	}
	return p
}

// firstPatientSeed is the seed from which labs and full pools have queue.reserve_after. Those below it keep the default.
const firstPatientSeed = 1_000_000

// drawReserveAfter takes nothing from the seed's own stream, so that a lab's other draws do not depend on it.
func drawReserveAfter(seed uint64) time.Duration {
	if seed < firstPatientSeed {
		return 0
	}
	return pickOf(rand.New(rand.NewPCG(seed, 3)), 30*time.Minute, 6*time.Hour, 6*time.Hour, 24*time.Hour)
}

// labSeeds returns the listed seeds, n with the default queue.reserve_after, and a third as many with another.
func labSeeds(t *testing.T, n int) []uint64 {
	seeds := exemptions.Seeds(t, *firstLab, n)
	seeds = append(seeds, exemptions.Seeds(t, firstPatientSeed+*firstLab, (n+2)/3)...)
	slices.Sort(seeds)
	return slices.Compact(seeds)
}

func drawLabTenant(r *rand.Rand, name string) work.Tenant {
	if r.IntN(2) == 0 {
		return work.Tenant{Name: name}
	}
	return work.Tenant{
		Name:          name,
		LimitGPUs:     pickOf(r, 0, 1, 2, 4.0),
		GuaranteeGPUs: pickOf(r, 0, 1.0),
		MaxWaiting:    pickOf(r, 0, 0, 4),
		MaxRunning:    pickOf(r, 0, 0, 3),
		Weight:        pickOf(r, 0, 0.5, 4),
		LimitModels:   pickOf(r, nil, nil, map[string]float64{"H100": 2}),
		LimitCPUMilli: pickOf[int64](r, 0, 0, 16000),
		LimitMemMiB:   pickOf[int64](r, 0, 0, 128<<10),
	}
}

func TestLabsDrawEverySetting(t *testing.T) {
	notDrawn := strings.Fields(strings.Join([]string{
		// These are names, or the server's own records.
		"Pool.Name Pool.ConfigPosition Pool.Successors Tenant.Tokens Tenant.Owner Tenant.Created Tenant.Source Tenant.FillsDisk",
		// A lab has one server, and a host belongs to one pool.
		"Pool.Hosts Pool.BorrowFrom Pool.LendGPUs Pool.ScaleOutEvery Pool.OnKubernetes Tenant.Namespaces",
		// This concerns only the models, whose labs are drawn in lab/serving.
		"Tenant.ZeroGuarantee",
		// TestTeamsInRandomHistories draws these.
		"Tenant.Team Tenant.ChosenTeam Tenant.Members Tenant.Position Tenant.Overrides",
		// These tune the resizing of running tasks, which keeps no GPU empty.
		"PoolElastic.LowUtilisation PoolElastic.HighUtilisation PoolElastic.TargetUtilisation PoolElastic.MinSliceMilli PoolElastic.MaxSliceMilli",
		"PoolElastic.RestartNotice PoolElastic.MaxPoolRestartsPerHour PoolElastic.MaxTaskRestartsPerHour",
		// The server applies it, by changing the pool's mode.
		"PoolElastic.Guard",
		// These need two kinds of GPU or a group, and are drawn by newMixedLab.
		"Pool.DefaultKind TimeLimit.Kind TimeLimit.DefaultRun Tenant.Groups Tenant.CheckedGroups",
		// These only refuse a booking.
		"BookingRules.MaxDuration BookingRules.MaxAdvance BookingRules.MaxPerTenant",
	}, " "))
	r, drawn := rand.New(rand.NewPCG(1, 1)), map[string]bool{}
	for range 200 {
		p := drawLabPool(r, work.Pool{ReserveAfter: drawReserveAfter(firstPatientSeed)})
		settings := []any{p, p.Elastic, p.Booking, p.HighPriority, drawLabTenant(r, "a")}
		for _, limit := range p.TimeLimits {
			settings = append(settings, limit)
		}
		for _, x := range settings {
			for field, value := range reflect.ValueOf(x).Fields() {
				name := reflect.TypeOf(x).Name() + "." + field.Name
				drawn[name] = drawn[name] || !value.IsZero()
			}
		}
	}
	for name, is := range drawn { // map order is irrelevant: the iterations are independent
		if listed := slices.Contains(notDrawn, name); is == listed {
			t.Errorf("%s: drawn %t, listed with a reason %t; want exactly one of those", name, is, listed)
		}
	}
}
