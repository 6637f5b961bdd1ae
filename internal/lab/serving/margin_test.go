package serving

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestMarginOfBusyModels checks the table in README.md that varies the busy 70B models of autoscaled-steady. Their
// load is steady for two hours, and then a quarter higher for one.
func TestMarginOfBusyModels(t *testing.T) {
	t.Parallel()
	hosttest.RequireMakeTarget(t, "check-scoreboard")
	for _, rate := range []float64{5, 8, 9} {
		t.Run(fmt.Sprint(rate), func(t *testing.T) {
			t.Parallel()
			requireText(t, methodPage, fmt.Sprintf("| %g | %s | %s |", rate, splitWithMargin(t, rate), gpupoolWithMargin(t, rate)))
		})
	}
}

const (
	steadyFor, riseBy = 2 * time.Hour, 1.25
	busyGroup         = 3  // of busyCluster
	firstBusyModel    = 28 // That group has three.
)

// risingLoad gives the busy 70B models a rate, and a quarter more after steadyFor.
func risingLoad(t *testing.T, rate float64) (*Traffic, ClusterConfig) {
	d := busyCluster()
	d.Groups[busyGroup].Load = riseBy * rate
	traffic, _, err := d.varying(1, steadyFor+time.Hour, gpusPerHost, func(hour float64, model int) float64 {
		if isBusy70B(model) && hour < steadyFor.Hours() {
			return 1 / riseBy
		}
		return 1
	})
	if err != nil {
		t.Fatal(err)
	}
	return traffic, clusterPods()
}

func isBusy70B(model int) bool { return firstBusyModel <= model && model < firstBusyModel+3 }

// splitWithMargin returns the split's GPUs at a rate, and the good requests of a busy 70B on its replicas after the rise.
func splitWithMargin(t *testing.T, rate float64) string {
	r, d := rowNamed("autoscaled-steady"), busyCluster()
	d.Groups[busyGroup].Load = rate
	traffic, c, err := d.steady(steadyFor).autoscaled(0)(1)
	if err != nil {
		t.Fatal(err)
	}
	b := r.Baselines(traffic, c, r.objectives())
	gpus, replicas := b.SplitByHand().PeakGPUs, b.traffic.Models[firstBusyModel].MaxReplicas

	rising, _ := risingLoad(t, rate)
	alone := rising.partition(len(rising.Models), func(base int) int { return base })[firstBusyModel]
	o := r.objectives()
	o.WarmUp = steadyFor
	after := b.runAlone(&aloneModel{traffic: alone, model: &alone.Models[0]}, replicas, o)
	return fmt.Sprintf("%d | %.1f %%", gpus, 100*after.ClientSLO.Good)
}

// gpupoolWithMargin returns the mean GPUs in the hours before and after the rise, and the same model's good requests after it.
func gpupoolWithMargin(t *testing.T, rate float64) string {
	r := rowNamed("autoscaled-steady")
	traffic, c := risingLoad(t, rate)
	c.Autoscaled = true
	p := newPool(traffic, r.GPUs, c, r.objectives())
	var held [2]float64
	minute := 0
	p.observeEvery(time.Hour, time.Minute, func(work.Time) {
		held[min(minute/60, 1)] += float64(p.heldGPUs) / 60
		minute++
	})
	if s := p.run(); s.Failed > 0 {
		t.Errorf("%d requests failed", s.Failed)
	}
	good, all := 0.0, 0.0
	for _, req := range p.requests {
		if req.Model == firstBusyModel && req.At >= traffic.From+steadyFor {
			all++
			if req.client.Stream.Good() {
				good++
			}
		}
	}
	return fmt.Sprintf("%.0f | %.0f | %.1f %%", held[0], held[1], 100*good/all)
}
