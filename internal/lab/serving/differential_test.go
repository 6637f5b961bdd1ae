package serving

import (
	"math"
	"math/rand/v2"
	"time"

	"github.com/gpupool/gpupool/internal/lab/workload"
)

var teamObjectives = Objectives{First: 10 * time.Second, Next: 100 * time.Millisecond, WarmUp: TeamWarmUp}

func oneOf[T any](rng *rand.Rand, all ...T) T { return all[rng.IntN(len(all))] }

// drawDeployment draws 1 to 30 models of any shapes and traffics, on 1 to 8 GPUs of any kind.
func drawDeployment(rng *rand.Rand, models int) Deployment {
	d := Deployment{GPU: oneOf(rng, "H100-80GB", "H100-80GB", "H200", "A100-80GB", "A100-40GB", "L40S", "RTX-4090"), GPUs: 1 + rng.IntN(8)}
	d.HostGiB = int64(d.GPUs) * oneOf[int64](rng, 64, 128, 256)
	for models > 0 {
		g := Group{Count: 1 + rng.IntN(min(models, 8)), Copies: oneOf(rng, 1, 1, 1, 1, 1, 2, 4),
			Shape:   oneOf(rng, "embed", "4b", "8b", "8bq", "llama8b", "14b", "32b", "27b", "moe", "oss20b", "70b2", "70b4"),
			Clients: oneOf(rng, workload.Short, workload.Chat, workload.Code, workload.Reasoning, workload.Documents, workload.Agents)}
		if g.Load = 0.003 * math.Pow(1000/float64(g.Count), rng.Float64()); g.Clients == workload.Agents {
			g.Load = math.Floor(math.Pow(24/float64(g.Count), rng.Float64()))
		}
		g.Load = math.Round(g.Load*1000) / 1000
		d.Groups, models = append(d.Groups, g), models-g.Count
	}
	return d
}

// drawServable draws deployments of a seed's number of models until static placement serves one well.
func drawServable(seed uint64) (Deployment, Score) {
	rng := rand.New(rand.NewPCG(seed, 52))
	models := int(math.Pow(31, rng.Float64()))
	for {
		d := drawDeployment(rng, models)
		if t, c, err := d.Draw(seed, TeamLength); err == nil && len(t.Requests) > 0 {
			if s := Static(t, d.GPUs, c, teamObjectives); s.Clients.Good >= GoodGoal && s.Overcommits == 0 {
				return d, s
			}
		}
	}
}
