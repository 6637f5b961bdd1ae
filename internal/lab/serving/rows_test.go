package serving

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// row is a scenario of the scoreboard.
type row struct {
	Scenario
	ttft  time.Duration // 0 means the default
	seeds []uint64
}

func (r row) objectives() Objectives {
	return Objectives{TTFT: cmp.Or(r.ttft, teamObjectives.TTFT), ITL: teamObjectives.ITL, WarmUp: r.WarmUp}
}

func (g generator) with(change func(*Traffic) *Traffic) generator {
	return func(seed uint64) (*Traffic, ClusterConfig, error) {
		t, c, err := g(seed)
		return change(t), c, err
	}
}

// afterQuietHours sends one request, after which the models are prewarmed. The load comes two hours later.
func afterQuietHours(t *Traffic) *Traffic {
	const quiet = 2 * time.Hour
	first := t.Requests[0]
	for i := range t.Requests {
		t.Requests[i].At += quiet
	}
	t.Requests = slices.Insert(t.Requests, 0, first)
	t.From += quiet
	return t
}

// allRows returns every published scenario. Those of one server run on the GPUs that "lab bench models" finds for them.
func allRows() []row {
	const length, tight = 3 * time.Hour, 3 * time.Second
	even := func(c ClusterConfig) generator { return evenLoad(40, length, c) }
	market := func(models int, c ClusterConfig) generator {
		return func(seed uint64) (*Traffic, ClusterConfig, error) {
			log, err := workload.GenerateRequestLog("", workload.RequestLogOptions{Models: models, Rate: DefaultRatePerModel, Length: length, Seed: seed})
			return FromLog(log, seed).WithOneServerMix(seed), c, err
		}
	}
	server := func(name string, gpus int, ttft time.Duration, g generator) row {
		return row{Scenario{"one-server-" + name, GoodputGoal, gpus, TeamWarmUp, g}, ttft, []uint64{1, 2, 3, 4, 5}}
	}
	stock := ClusterConfig{HostMiB: 950 << 10}
	once, pods, slow := stock, stock, stock
	once.CopyOnce, pods.Pods, slow.Switch = true, true, cost.MeasuredSwitch
	slowOnce := slow
	slowOnce.CopyOnce = true
	all := []row{
		server("even", 4, 0, even(once)),
		server("stock-even", 5, 0, even(stock)),
		server("spare", 16, 0, even(stock)),
		server("pods", 5, 0, even(pods)),
		server("even-3s", 6, tight, even(stock)),
		server("even-3s-fp8", 4, tight, even(stock).with((*Traffic).FP8)),
		server("market", 3, 0, market(40, stock)),
		server("100-3s-fp8", 9, tight, evenLoad(100, length, ClusterConfig{HostMiB: 2 << 20}).with((*Traffic).FP8)),
		server("100-market", 8, 0, market(100, ClusterConfig{HostMiB: 3 << 20})),
		server("conversations", 6, 0, even(stock).with((*Traffic).Conversations)),
		server("slow-even", 7, 0, even(slowOnce)),
		server("stock-slow-even", 9, 0, even(slow)),
		server("slow-market", 5, 0, market(40, slow)),
		{Scenario{"drawn-9191", GoodputGoal, 6, TeamWarmUp, func(seed uint64) (*Traffic, ClusterConfig, error) {
			d, _ := drawServable(seed)
			return d.Generate(seed, TeamLength)
		}}, 0, []uint64{9191}},
	}
	for _, s := range append(Scenarios(),
		Scenario{"morning-production", GoodputGoal, 16, TeamWarmUp, ownedLoad("team-production").with(afterQuietHours)},
		Scenario{"morning-long-answers", 0, 10, TeamWarmUp, ownedLoad("team-long-answers").with(afterQuietHours)},
	) {
		all = append(all, row{s, 0, s.Seeds(1)})
	}
	return all
}
