package serving

import (
	"cmp"
	"slices"
	"strings"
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

// takesHours reports whether the row has so many requests that only make check-scoreboard runs it.
func (r row) takesHours() bool { return r.Name == "autoscaled-steady" || r.Name == "autoscaled-trace" }

// variesMemory reports whether the row repeats another's load with other contexts, RAM or swaps. CI has no time for those.
func (r row) variesMemory() bool {
	return strings.HasPrefix(r.Name, "one-server-newer") || strings.HasPrefix(r.Name, "one-server-limited") ||
		strings.HasPrefix(r.Name, "cluster-128")
}

// smallTrace stands for the longest rows in make test-long. It is two hours of the trace, with a quarter of the models.
const smallTrace = "small-trace"

func smallTraceRow() row {
	d := h100(52, 2000,
		Group{1, "8b", "conv", 8, 24}, Group{1, "8b", "conv", 0.8, 4}, Group{5, "8b", "conv", DefaultRatePerModel, 1},
		Group{1, "70b4", "conv", 8, 12}, Group{1, "70b4", "conv", 0.4, 2}, Group{3, "70b4", "conv", 0.02, 1})
	return row{Scenario{smallTrace, 0, d.GPUs, TeamWarmUp, d.traced(2 * time.Hour).autoscaled(0)}, 0, []uint64{1, 2, 3}}
}

func rowNamed(name string) row {
	all := allRows()
	return all[slices.IndexFunc(all, func(r row) bool { return r.Name == name })]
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

// allRows returns every published scenario. Those of one server run on GPUs that suffice for all their seeds.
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
	limited := func(name string, gpus int, c ClusterConfig) row {
		return row{server("limited-"+name, gpus, 0, even(c)).Scenario, 0, []uint64{1}}
	}
	stock := ClusterConfig{HostMiB: 950 << 10}
	once, pods, slow := stock, stock, stock
	once.CopyOnce, pods.Pods, slow.Switch = true, true, cost.MeasuredSwitch
	slowOnce := slow
	slowOnce.CopyOnce = true
	all := []row{
		smallTraceRow(),
		server("even", 4, 0, even(once)),
		server("stock-even", 5, 0, even(stock)),
		server("newer-full", 7, 0, even(stock).with((*Traffic).WithNewerModels)),
		server("newer-32k", 4, 0, even(stock).with((*Traffic).WithNewerModelsAt32k)),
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
		limited("8s", 11, ClusterConfig{HostMiB: stock.HostMiB, Switch: 8 * time.Second}),
		limited("480", 9, ClusterConfig{HostMiB: 480 << 10}),
		limited("240", 10, ClusterConfig{HostMiB: 240 << 10}),
		server("slow-market", 5, 0, market(40, slow)),
		{Scenario{"drawn-9191", GoodputGoal, 6, TeamWarmUp, func(seed uint64) (*Traffic, ClusterConfig, error) {
			d, _ := drawServable(seed)
			return d.Generate(seed, TeamLength)
		}}, 0, []uint64{9191}},
	}
	for _, s := range append(Scenarios(),
		Scenario{"morning-production", 0.98, 16, TeamWarmUp, ownedLoad("team-production").with(afterQuietHours)},
		Scenario{"morning-long-answers", 0, 10, TeamWarmUp, ownedLoad("team-long-answers").with(afterQuietHours)},
	) {
		all = append(all, row{s, 0, s.Seeds(1)})
	}
	return all
}
