package serving

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// busyBesideQuiet has one model that needs two replicas, one that needs one, and four quiet ones.
func busyBesideQuiet(t *testing.T, copies int) (*Traffic, ClusterConfig, Objectives) {
	t.Helper()
	d := h100(32, 950, Group{1, "32b", "code", 8, copies}, Group{1, "8b", "conv", 0.5, copies}, Group{4, "8b", "conv", 0.02, 1})
	traffic, c, err := d.Generate(1, 15*time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	return traffic, c, Objectives{TTFT: teamObjectives.TTFT, ITL: teamObjectives.ITL, WarmUp: 10 * time.Minute}
}

func TestHigherLimitOfCopiesChangesNoBaseline(t *testing.T) {
	t.Parallel()
	results := func(copies int) (all []string) {
		traffic, c, o := busyBesideQuiet(t, copies)
		b, ample := NewBaselines(traffic, c, o), WithAmpleReplicas(traffic, c, o)
		unittest.Equal(t, "dedicated GPUs", b.SizedTraffic().ReplicaGPUs(), 7)
		policies := []string{dedicated, staticPacking, perModelAutoscaler, splitByHand, lruOnSameGPUs, "static_on_same_gpus"}
		for i, s := range []Score{b.Dedicated(), b.StaticPacking(), b.PerModelAutoscaler(), b.SplitByHand(), LRU(ample, 8, c, o), Static(ample, 8, c, o)} {
			all = append(all, newResult(fmt.Sprint("requests: ", s.Requests), 1, policies[i], s.PeakGPUs, s).String())
			t.Logf("--copies %2d: %s", copies, all[i])
			if s.Requests != len(traffic.Requests) || s.ClientSLO.Good < GoodputGoal {
				t.Errorf("%s does not serve all %d requests well", policies[i], len(traffic.Requests))
			}
		}
		return all
	}
	unittest.Equal(t, "the baselines with --copies 24", results(24), results(4))
}

func TestUnreachableGoalDoesNotTakeEveryCopy(t *testing.T) {
	t.Parallel()
	traffic, c, _ := h100(8, 950, Group{1, "8b", "moon", 0.02, 8}).Generate(1, 30*time.Minute)
	b := NewBaselines(traffic, c, Objectives{TTFT: 200 * time.Millisecond, ITL: time.Second})
	if s := b.Dedicated(); s.ClientSLO.Good >= GoodputGoal || s.PeakGPUs > 2 {
		t.Errorf("%d GPUs give %.2f; want a missed goal on at most 2", s.PeakGPUs, s.ClientSLO.Good)
	}
}

func TestAutoscalerForEachModelScalesToZero(t *testing.T) {
	t.Parallel()
	traffic := Poisson(1, 1, 1, time.Minute)
	last := traffic.Requests[0]
	last.At += 100 * time.Minute
	traffic.Requests = append(traffic.Requests, last)
	s := runPerModel(traffic, ClusterConfig{HostMiB: 1 << 20}, Objectives{TTFT: time.Second, ITL: time.Second}, scalingRule{100, 30 * time.Second})
	// The pod stays for its start, the window and the delay. The last request starts another.
	unittest.Equal(t, "minutes held, starts and failures", fmt.Sprintf("%.0f %.0f %d", 100*s.MeanGPUs, s.StartsPerHour*100/60, s.Failed), "12 2 0")
}

func TestWorstKindSeparatesQuietFromBusy(t *testing.T) {
	t.Parallel()
	traffic, c, _ := h100(2, 950, Group{1, "8b", "share", 3, 1}, Group{1, "8b", "share", 0.05, 1}).Generate(1, 5*time.Minute)
	traffic.Models[1].TTFT = time.Nanosecond
	s := Static(traffic, 2, c, Objectives{TTFT: time.Minute, ITL: time.Second})
	unittest.Equal(t, "the mean is good, and the worst kind", []any{s.ClientSLO.Good > 0.95, s.WorstKind, s.WorstKindGood}, []any{true, "quiet 8b:share", 0.0})

	traffic.Models[1].Name, traffic.Models[0].TTFT = "other", time.Nanosecond
	s = Static(traffic, 2, c, Objectives{TTFT: time.Minute, ITL: time.Second, KindGoal: 0.9})
	unittest.Equal(t, "a run that fails a kind ends early", []any{s.EndedEarly, s.Requests < len(traffic.Requests)/5}, []any{true, true})
}

// TestServerCountsDedicatedAsTheBenchmarksDo compares the estimate in "gpupool report" with the simulated count. It may be
// one too low, which understates the saving, since spare replicas keep the measured batches small.
func TestServerCountsDedicatedAsTheBenchmarksDo(t *testing.T) {
	t.Parallel()
	for _, g := range []Group{{1, "32b", "conv", 0.5, 8}, {1, "32b", "conv", 7, 8}, {1, "32b", "code", 8, 8}, {1, "32b", "conv", 16, 8}} {
		traffic, costs, _ := h100(8, 950, g).Generate(1, 15*time.Minute)
		o := Objectives{TTFT: teamObjectives.TTFT, ITL: teamObjectives.ITL, WarmUp: 10 * time.Minute}
		p, got := newPool(traffic, 8, costs, o), 0
		p.observeEvery(o.WarmUp, time.Minute, func(work.Time) { got = p.control.NeededReplicas()[engineName(0)] })
		p.run()
		want := NewBaselines(traffic, costs, o).SizedTraffic().ReplicaGPUs()
		t.Logf("%v: %d engines run, the server counts %d, and %d are needed", g, len(p.engines), got, want)
		if got > want || got < max(want-1, 1) {
			t.Error("want the same count, or one less")
		}
	}
}

// sixQuietModels is more than one GPU can keep awake.
func sixQuietModels(t *testing.T, hostGiB, loaderMiB int64) (*Traffic, ClusterConfig, Objectives) {
	t.Helper()
	traffic, c, err := h100(8, hostGiB, Group{6, "8b", "conv", 0.02, 1}).Generate(1, 30*time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	for i := range traffic.Models {
		traffic.Models[i].Memory.LoaderGPUMiB, traffic.Models[i].Memory.LoaderHostMiB = loaderMiB, loaderMiB
	}
	return traffic, c, Objectives{TTFT: teamObjectives.TTFT, ITL: teamObjectives.ITL}
}

func TestLRUSleepsAtLevel2WhereRAMIsShort(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		name                    string
		hostGiB                 int64
		canRestOnDisk, restarts bool
	}{
		{"all weights fit", 128, false, false},
		{"two models' weights fit", 64, true, false},
		{"the engine has no level 2", 64, false, true},
		{"not even the processes fit", 20, true, true},
	} {
		traffic, c, o := sixQuietModels(t, x.hostGiB, 0)
		for i := range traffic.Models {
			traffic.Models[i].Memory.CanRestOnDisk = x.canRestOnDisk
		}
		s := LRU(traffic, 1, c, o)
		unittest.Equal(t, x.name+": restarts, and moments out of memory", []any{s.StartsPerHour > 0, s.Overcommits}, []any{x.restarts, 0})
	}
}

func TestFastLoaderSavesTheSplitAGPU(t *testing.T) {
	t.Parallel()
	gpus := func(loaderMiB int64) int {
		traffic, c, o := sixQuietModels(t, 64, loaderMiB)
		c.DiskPerGiB = 100 * time.Millisecond
		return NewBaselines(traffic, c, o).SplitByHand().PeakGPUs
	}
	unittest.Equal(t, "GPUs with the default loader, and with a fast one", []int{gpus(0), gpus(128)}, []int{2, 1})
}

func TestFastLoaderCostsStaticPackingNothing(t *testing.T) {
	t.Parallel()
	packed := func(loaderMiB int64) string {
		traffic, c, o := sixQuietModels(t, 64, loaderMiB)
		s := NewBaselines(traffic, c, o).StaticPacking()
		unittest.Equal(t, "the loader of gpupool's own run", traffic.Models[0].Memory.LoaderHostMiB, loaderMiB)
		return newResult("six", 1, staticPacking, s.PeakGPUs, s).String()
	}
	unittest.Equal(t, "static packing with a fast loader", packed(8<<10), packed(0))
}

// RAM holds the copies of half the models, and the disk is too slow for the others.
func TestPackedLayoutNeedsNoCopiesOfAwakeModels(t *testing.T) {
	t.Parallel()
	traffic, c, err := h100(8, 150, Group{12, "8b", "conv", 0.02, 1}).Generate(1, 30*time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	c.ReloadPerGiB = 2 * time.Second
	b := NewBaselines(traffic, c, Objectives{TTFT: teamObjectives.TTFT, ITL: teamObjectives.ITL})
	swapping, split := b.onFewestGPUs(b.traffic, true /* allowSwap */), b.SplitByHand()
	unittest.Equal(t, "GPUs if any engine may sleep, and in the split", []int{swapping.PeakGPUs, split.PeakGPUs}, []int{4, 3})
	unittest.Equal(t, "it serves all requests", []any{b.objectives.servedBy(split), split.Requests}, []any{true, len(traffic.Requests)})
	unittest.Equal(t, "a pin in gpupool's own run", traffic.Models[0].Pinned, false)
}
