package serving

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

var teamObjectives = Objectives{TTFT: 10 * time.Second, ITL: 100 * time.Millisecond, WarmUp: TeamWarmUp}

func oneOf[T any](rng *rand.Rand, all ...T) T { return all[rng.IntN(len(all))] }

// drawDeployment draws 1 to 30 models of any shapes and traffics, on 1 to 8 GPUs of any kind.
func drawDeployment(rng *rand.Rand, models int) Deployment {
	d := Deployment{GPU: oneOf(rng, "H100-80GB", "H100-80GB", "H200", "A100-80GB", "A100-40GB", "L40S", "RTX-4090"), GPUs: 1 + rng.IntN(8)}
	d.HostGiB = int64(d.GPUs) * oneOf[int64](rng, 64, 128, 256)
	for models > 0 {
		g := Group{Count: 1 + rng.IntN(min(models, 8)), MaxReplicas: oneOf(rng, 1, 1, 1, 1, 1, 2, 4),
			ModelKey: oneOf(rng, "embed", "4b", "8b", "8bq", "llama8b", "14b", "32b", "27b", "moe", "oss20b", "70b2", "70b4"),
			Clients:  oneOf(rng, workload.Short, workload.Chat, workload.Code, workload.Reasoning, workload.Documents, workload.Agents)}
		g.Load = 0.003 * math.Pow(1000/float64(g.Count), rng.Float64())
		if g.Clients == workload.Agents {
			g.Load = math.Floor(math.Pow(24/float64(g.Count), rng.Float64()))
		}
		g.Load = math.Round(g.Load*1000) / 1000
		d.Groups = append(d.Groups, g)
		models -= g.Count
	}
	return d
}

// untilHopeless ends a run once it cannot reach GoodputGoal. With agents, the number of requests is not known beforehand.
func (d Deployment) untilHopeless(o Objectives) Objectives {
	if !slices.ContainsFunc(d.Groups, func(g Group) bool { return g.Clients == workload.Agents }) {
		o.GoodputGoal = GoodputGoal
	}
	return o
}

// opponentServes reports whether static placement or LRU serves traffic well. gpupool has no say in that.
func opponentServes(t *Traffic, gpus int, c ClusterConfig, o Objectives) bool {
	return slices.ContainsFunc([]Policy{Static, LRU}, func(baseline Policy) bool {
		s := baseline(t, gpus, c, o)
		return !s.EndedEarly && s.Overcommits+s.Failed == 0 && s.ClientSLO.Good >= GoodputGoal
	})
}

// drawServable draws deployments of a seed's number of models until static placement serves one well.
func drawServable(seed uint64) (Deployment, Score) {
	rng := rand.New(rand.NewPCG(seed, 52))
	models := int(math.Pow(31, rng.Float64()))
	for {
		d := drawDeployment(rng, models)
		if t, c, err := d.Generate(seed, TeamLength); err == nil && len(t.Requests) > 0 {
			if s := Static(t, d.GPUs, c, d.untilHopeless(teamObjectives)); !s.EndedEarly && s.ClientSLO.Good >= GoodputGoal && s.Overcommits == 0 {
				return d, s
			}
		}
	}
}

// TestNeverWorseThanStatic compares gpupool, from a cold start and with default settings, with stock engines that are
// placed by hand on the same GPUs. GPUPOOL_SEED selects other deployments.
func TestNeverWorseThanStatic(t *testing.T) {
	t.Parallel()
	n := 20
	if !testing.Short() {
		n = 200
		hosttest.Long(t)
	}
	seeds := drawnSeeds(t, n)
	n = len(seeds)
	var losses []float64
	for _, seed := range seeds {
		d, static := drawServable(seed)
		s, violation := serve(t, d, seed)
		judge(t, seed, violations(violation, moreFailures(s.Failed, static.Failed)), d)
		loss := static.ClientSLO.Good - s.ClientSLO.Good
		losses = append(losses, loss)
		if loss > 0.02 {
			t.Logf("seed %d: %.1f %% good, and %.1f %% with static placement: %v", seed, 100*s.ClientSLO.Good, 100*static.ClientSLO.Good, d)
		}
	}
	slices.Sort(losses)
	within, _ := slices.BinarySearch(losses, 0.02)
	t.Logf("%d of %d deployments are within 2 points, and the worst loses %.1f", within, n, 100*losses[n-1])
	exemptions.UsePercent(t, "static-losers", n-within, n)
	exemptions.Use(t, "static-worst-loss", 100*losses[n-1])
}

// serve runs gpupool on a deployment, and checks that every request ends and that no memory runs out.
func serve(t *testing.T, d Deployment, seed uint64) (s Score, violation string) {
	t.Helper()
	traffic, costs, err := d.Generate(seed, TeamLength)
	if err != nil {
		t.Fatal(err)
	}
	p := newPool(traffic, d.GPUs, costs, teamObjectives)
	v := watchInvariants(p)
	s = p.run()
	if s.EndedEarly || s.Overcommits > 0 {
		t.Errorf("seed %d: stuck: %t; out of memory %d times: %v", seed, s.EndedEarly, s.Overcommits, d)
	}
	return s, v.violation
}

// TestOverload covers models that are bound by their KV cache, by their batch and by prefill.
func TestOverload(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	const warmUp, length = 10 * time.Minute, 20 * time.Minute
	for _, g := range []Group{{1, "8b", workload.Reasoning, 1, 1}, {1, "32b", workload.Chat, 3, 1}, {1, "32b", workload.Code, 3, 1}, {1, "8b", workload.Documents, 0.7, 1}} {
		goodput := func(policy func(*Traffic, int, ClusterConfig, Objectives) Score, rate float64) float64 {
			g.Load = rate
			traffic, costs, _ := Deployment{"H100-80GB", 1, 256, []Group{g}}.Generate(1, length)
			s := policy(traffic, 1, costs, Objectives{TTFT: teamObjectives.TTFT, ITL: teamObjectives.ITL, WarmUp: warmUp}).ClientSLO
			return s.Good * float64(s.Requests) / (length - warmUp).Seconds()
		}
		var peak float64
		for rate := g.Load; peak == 0 || rate < 1.5*peak; rate *= 1.15 {
			peak = max(peak, goodput(Gpupool, rate), goodput(Static, rate))
		}
		ours := goodput(Gpupool, 3*peak)
		t.Logf("%s, %s: %.2f good requests/s at the peak, and %.2f at three times that rate (%.0f %%); plain vLLM %.2f", g.ModelKey, g.Clients, peak, ours, 100*ours/peak, goodput(Static, 3*peak))
		if ours < 0.7*peak {
			t.Error("want 70 % of the peak")
		}
	}
}

// TestNeverStuck draws deployments whether or not their GPUs suffice.
func TestNeverStuck(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	for seed, n := uint64(0), 20; n > 0; seed++ {
		rng := rand.New(rand.NewPCG(seed, 53))
		d := drawDeployment(rng, 1+rng.IntN(12))
		if _, _, err := d.Generate(seed, time.Minute); err == nil {
			_, violation := serve(t, d, seed)
			judge(t, seed, violation, d)
			n--
		}
	}
}
