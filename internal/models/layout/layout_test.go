package layout

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// chat is an 8B model on an H100.
func chat(rate float64) Model {
	return Model{
		Rate: rate, Seconds: 3, SecondsPerRequest: 0.07, TTFT: 10, Deadline: 40,
		Base: 0.25, Asleep: 0.022, MinCache: 0.03, MaxCache: 0.75, RequestCache: 0.001,
		CanSleep: true, ProcessMiB: 4 << 10, CopyMiB: 16 << 10, Switch: 0.8, Start: 70, Reload: 7,
	}
}

func many(n int, m Model) Input {
	return Input{Models: slices.Repeat([]Model{m}, n), Classes: []Class{{Width: 1, GPUs: 1}}}
}

func TestWhatRaisesTheNeed(t *testing.T) {
	usual := Needed(many(20, chat(0.03))).GPUs
	for name, change := range map[string]func(*Input, *Model){
		"more requests":     func(_ *Input, m *Model) { m.Rate *= 3 },
		"slower engines":    func(_ *Input, m *Model) { m.Seconds *= 3 },
		"slower switches":   func(_ *Input, m *Model) { m.Switch = 6 },
		"no sleep":          func(_ *Input, m *Model) { m.CanSleep, m.Asleep = false, 0 },
		"pins":              func(_ *Input, m *Model) { m.Pinned = 1 },
		"little RAM":        func(in *Input, _ *Model) { in.HostMiB, in.HostGPUs = 100<<10, 8 },
		"misses by sharing": func(in *Input, _ *Model) { in.SharingMisses = 0.2 },
	} {
		in := many(20, chat(0.03))
		for i := range in.Models {
			change(&in, &in.Models[i])
		}
		if got := Needed(in); got.GPUs <= usual || !got.Fits {
			t.Errorf("%s: got %+v, want more than %g GPUs", name, got, usual)
		}
	}
}

func TestReplicasFollowCapacity(t *testing.T) {
	for rate, want := range map[float64]int{1: 1, 15: 2, 1000: 8} {
		in := many(1, chat(rate))
		in.Models[0].MaxReplicas = 8
		target := Plan(in, Workers{1}, Workers{1})
		unittest.Equal(t, fmt.Sprint("replicas and workers at ", rate), []int{target.Replicas[0].Least, target.Hold[0]}, []int{want, want})
	}
}

func TestMissesThatNoGPUPreventsAskForNone(t *testing.T) {
	unittest.Equal(t, "GPUs for an overloaded model with one copy", Needed(many(1, chat(1000))).GPUs, 1)
}

func TestMinimumCopiesLeaveNoPlaceForAWideModel(t *testing.T) {
	in := many(2, chat(0.01))
	in.Classes = []Class{{Width: 1, GPUs: 1, RunsOn: []int{1}}, {Width: 2, GPUs: 2}}
	pinned, wide := &in.Models[0], &in.Models[1]
	pinned.MinReplicas, pinned.MaxReplicas, pinned.Pinned = 2, 2, 2
	wide.Class, wide.Base = 1, 0.9
	unittest.Equal(t, "fits on two", Within(in, 2).Fits, false)
	unittest.Equal(t, "needed", Needed(in).GPUs, 4)
}

func TestOnlyOwnedGPUsAreSpare(t *testing.T) {
	m := chat(0.01)
	m.Base, m.CanSleep, m.Asleep, m.Start = 0.8, false, 0, 1 // It swaps within its SLO.
	in := many(2, m)
	for autoscaled, want := range map[bool]int{false: 2, true: 1} {
		in.Autoscaled = autoscaled
		target := Plan(in, Workers{1}, Workers{1})
		unittest.Equal(t, fmt.Sprint("hold and spare if autoscaled is ", autoscaled), []int{target.Hold[0], target.Spare[0]}, []int{1, want})
	}
}

func TestNarrowWorkersAreTradedForAWideOne(t *testing.T) {
	m := chat(0.5)
	m.Class, m.Base, m.MaxCache = 1, 0.6, 0.4
	in := Input{Models: []Model{m, m, chat(0.001)}, Classes: []Class{{Width: 1, GPUs: 1, RunsOn: []int{1}}, {Width: 2, GPUs: 2, Full: true}}}
	unittest.Equal(t, "with two to trade", Plan(in, Workers{2, 1}, Workers{2, 1}).Widen, 1)
	unittest.Equal(t, "with one", Plan(in, Workers{1, 1}, Workers{1, 1}).Widen, -1)
}

// TestDrawnPlansFitAndSettle follows each plan, with slices, widths and images.
func TestDrawnPlansFitAndSettle(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 1))
		in := Input{Autoscaled: seed%2 == 0, Classes: []Class{{Width: 1, GPUs: 1, RunsOn: []int{1}}, {Width: 4, GPUs: 4}, {Width: 1, GPUs: 0.25}}}
		for range rng.IntN(12) {
			m := chat(0.001 * math.Pow(1e4, rng.Float64()))
			m.Class, m.MaxReplicas, m.MinReplicas, m.Base = rng.IntN(3), 2+rng.IntN(3), rng.IntN(12)/10*2, 0.05+0.9*rng.Float64()
			m.Pinned, m.MaxCache = m.MinReplicas, 1-m.Base
			in.Models = append(in.Models, m)
		}
		var before Workers
		workers := Workers{rng.IntN(20), rng.IntN(5), rng.IntN(3)}
		for range 6 {
			before, workers = workers, Plan(in, workers, workers).Hold
		}
		if l := Predict(in, workers); !slices.Equal(before, workers) || !l.Fits || !(l.Misses >= 0) || !Needed(in).Fits {
			t.Errorf("seed %d: %v was followed by %+v; needed: %+v", seed, before, l, Needed(in))
		}
	}
}

func TestCacheShareDividesSpareMemory(t *testing.T) {
	e := Occupant{Width: 1, DutyCycle: 0.1, AwakeMiB: 30 << 10, MinMiB: 20 << 10, NeededMiB: 30 << 10, CacheWeight: 1}
	mib, fits := CacheShare(e, []Occupant{e}, 80<<10, 0)
	unittest.Equal(t, "beside an equal", fmt.Sprint(mib>>10, fits), "40 true")
	mib, fits = CacheShare(e, []Occupant{e, e}, 80<<10, 0)
	unittest.Equal(t, "beside two", fmt.Sprint(mib>>10, fits), "30 false")
	roomy, tight := Interference(e, []Occupant{e}, 80<<10, false), Interference(e, []Occupant{e}, 50<<10, false)
	unittest.Equal(t, "a tight GPU scores worse", roomy < tight, true)
}

func TestMoreRAMIsAdvisedOnlyWhereItSuffices(t *testing.T) {
	in := many(20, chat(0.03))
	enough := Needed(in).Workers
	in.HostMiB, in.HostGPUs = 100<<10, 8
	unittest.Equal(t, "MiB with too few GPUs", HostMiBNeeded(in, Workers{0}), 0)
	in.HostMiB = HostMiBNeeded(in, enough)
	unittest.Equal(t, "MiB", in.HostMiB, 400<<10)
	unittest.Equal(t, "whether that suffices", Predict(in, enough).Suffices(), true)
	unittest.Equal(t, "MiB after the advice", HostMiBNeeded(in, enough), 0)
}
