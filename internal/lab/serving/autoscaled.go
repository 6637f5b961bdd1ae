package serving

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// autoscaledScenarios have more GPUs available than they need, so gpupool decides how many it holds. Those named "daily"
// check that holding fewer does not lose the next peak.
func autoscaledScenarios() []Scenario {
	all := []Scenario{
		{"autoscaled-even", 0.98, 40, TeamWarmUp, evenLoad(40, 3*time.Hour, ClusterConfig{HostMiB: 950 << 10}).autoscaled(0)},
		{"autoscaled-team", 0.98, 64, TeamWarmUp, ownedLoad("team-production").autoscaled(0)},
		{"autoscaled-cluster", 0.98, 208, 15 * time.Minute, ownedLoad("cluster-production").autoscaled(0)},
		{"autoscaled-peak", 0.95, 32, 75 * time.Minute, generator(peakLoad).autoscaled(0)},
		{"autoscaled-steady", 0.99, 208, time.Hour, busyCluster().steady(3 * time.Hour).autoscaled(0)},
		{"autoscaled-trace", 0.99, 208, time.Hour, busyCluster().traced(workload.ServeGenLength).autoscaled(0)},
		{"autoscaled-growth", 0.99, 64, TeamWarmUp, generator(growthLoad).autoscaled(0)},
	}
	for _, s := range []Scenario{
		{"daily-office-forty", 0, 16, 0, ownedLoad("office-forty")},
		{"daily-office-all-fit", 0, 8, 0, ownedLoad("office-all-fit")},
		{"daily-curve", 0, 8, TeamWarmUp, curveLoad},
		{"daily-launch", 0, 8, TeamWarmUp, launchLoad},
	} {
		slow := s
		slow.Name += "-slow-nodes"
		s.Generate, slow.Generate = s.Generate.autoscaled(0), s.Generate.autoscaled(5*time.Minute)
		all = append(all, s, slow)
	}
	return all
}

func ownedLoad(name string) generator {
	all := ownedScenarios()
	return all[slices.IndexFunc(all, func(s Scenario) bool { return s.Name == name })].Generate
}

func (g generator) autoscaled(nodeDelay time.Duration) generator {
	return func(seed uint64) (*Traffic, ClusterConfig, error) {
		t, c, err := g(seed)
		c.Autoscaled, c.NodeDelay = true, nodeDelay
		return t, c, err
	}
}

// peakLoad is 17 requests a second for 15 minutes, and then a thirtieth of that.
func peakLoad(seed uint64) (*Traffic, ClusterConfig, error) {
	d := h100(32, 2000, Group{8, "8b", "conv", 2, 4}, Group{24, "8b", "conv", 0.05, 1})
	return d.varying(seed, 3*time.Hour, 4, func(hour float64, _ int) float64 {
		if hour < 0.25 {
			return 1
		}
		return 1.0 / 30
	})
}

// growthLoad is a 70B whose load rises from 4 to 12 requests a second, after sixteen quiet models have spread over the
// workers.
func growthLoad(seed uint64) (*Traffic, ClusterConfig, error) {
	d := h100(64, 2000, Group{1, "70b4", "conv", 12, 12}, Group{8, "70b4", "conv", 0.02, 1}, Group{8, "8b", "conv", DefaultRatePerModel, 1})
	t, c, err := d.varying(seed, 2*time.Hour, gpusPerHost, func(hour float64, model int) float64 {
		if model > 0 {
			return 1
		}
		return max(hour-0.5, 1.0/3)
	})
	c.Unmeasured = true
	return t, c, err
}

// traced generates the deployment's chat on the rates and bursts of ServeGen's clients, in pods. The busiest model
// follows the busiest client, scaled to its own mean rate, and so on. Seed 1 is the trace's first day.
func (d Deployment) traced(length time.Duration) generator {
	return func(seed uint64) (*Traffic, ClusterConfig, error) {
		t, _, err := d.Generate(seed, 0)
		if err != nil {
			return nil, ClusterConfig{}, err
		}
		clients, err := workload.ServeGenDay(seed - 1)
		var rates []float64
		var byRate []int
		for _, g := range d.Groups {
			for range g.Count {
				rates, byRate = append(rates, g.Load), append(byRate, len(byRate))
			}
		}
		slices.SortStableFunc(byRate, func(a, b int) int { return cmp.Compare(rates[b], rates[a]) })
		rng := stats.NewRand(seed, 9)
		for i, model := range byRate[:min(len(byRate), len(clients))] {
			for _, r := range clients[i].DrawChat(rng, rates[model]) {
				if r.At < length {
					r.At, r.Model = t.From+r.At, model
					t.Models[model].truncate(&r)
					t.Requests = append(t.Requests, r)
				}
			}
		}
		workload.SortByTime(t.Requests)
		t.FollowUpsUntil = t.From + length
		return t, clusterPods(), err
	}
}

// curveLoad is one reasoning model, whose load rises to 4 requests a second in two hours, falls again, and stays low.
func curveLoad(seed uint64) (*Traffic, ClusterConfig, error) {
	return h100(8, 950, Group{1, "8b", "r1", 4, 8}).varying(seed, 8*time.Hour, 2, func(hour float64, _ int) float64 {
		wave := max(math.Sin(2*math.Pi*hour/8), 0)
		return 0.03 + 0.97*wave*wave
	})
}

// launchLoad is twenty quiet models, of which one has a hundred times its load in the third hour.
func launchLoad(seed uint64) (*Traffic, ClusterConfig, error) {
	d := h100(8, 950, Group{1, "8b", "conv", 3, 4}, Group{19, "8b", "conv", 0.03, 1})
	return d.varying(seed, 6*time.Hour, 2, func(hour float64, model int) float64 {
		if model == 0 && (hour < 2 || hour > 3) {
			return 0.01
		}
		return 1
	})
}

// varying generates the deployment's traffic on nodes of hostGPUs, and keeps the given share of it.
func (d Deployment) varying(seed uint64, length time.Duration, hostGPUs int, share func(hour float64, model int) float64) (*Traffic, ClusterConfig, error) {
	t, c, err := d.Generate(seed, length)
	if err != nil {
		return nil, c, err
	}
	rng := stats.NewRand(seed, 71)
	t.Requests = slices.DeleteFunc(t.Requests, func(r workload.LLMRequest) bool { return rng.Float64() > share((r.At-t.From).Hours(), r.Model) })
	c.HostGPUs, c.Pods = hostGPUs, true
	return t, c, nil
}
