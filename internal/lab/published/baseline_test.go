package published

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func seeded(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 0)) }

func cluster(t *testing.T, rule Rule, hosts []Host, mix []Task) *Cluster {
	t.Helper()
	c, err := New(rule, hosts, mix, seeded(1))
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// hostWithFree returns a host with the given free CPU and free thousandths of each GPU.
func hostWithFree(model string, cpu int64, free ...int) *host {
	h := &host{Host: Host{CPUMilli: 128_000, MemMiB: 1 << 20, GPUs: len(free), Model: model}, cpu: cpu, mem: 1 << 20, free: free, kinds: make([]bool, len(free)+1)}
	for _, f := range free {
		h.totalFree += f
	}
	return h
}

// withKinds marks the task kinds that run on a host.
func withKinds(h *host, kinds ...int) *host {
	for _, k := range kinds {
		h.kinds[k] = true
	}
	return h
}

func share(cpu int64, milli int) Task    { return Task{CPUMilli: cpu, GPUs: 1, Milli: milli} }
func whole(cpu int64, gpus int) Task     { return Task{CPUMilli: cpu, GPUs: gpus, Milli: milliGPU} }
func cpuOnly(cpu int64) Task             { return Task{CPUMilli: cpu} }
func only(t Task, models ...string) Task { t.Models = models; return t }

// The mix of the FGD examples: four tasks, two of them alike.
var fgdMix = []Task{share(1000, 500), share(1000, 500), only(whole(8000, 1), "T"), cpuOnly(1000)}

// example is a score worked out by hand from a rule's formula.
type example struct {
	rule Rule
	host *host
	task Task
	want int
	gpu  int // for shares
}

func examples() []example {
	mixed := func() *host { return hostWithFree("T", 64_000, 500, 1000, 1000, 300) } // 2800 free
	two := func(model string) *host { return hostWithFree(model, 10_000, 700, 1000) }
	return []example{
		{Random, mixed(), share(8000, 250), 0, -1},
		// ½·56/128 = 0.21875, ½·2550/8000 = 0.159375, 1 − their sum = 0.621875
		{BestFit, mixed(), share(8000, 250), 62, 3},
		// ½·32/128 = 0.125, ½·800/8000 = 0.05
		{BestFit, mixed(), whole(32_000, 2), 82, -1},
		// ½·60/128 = 0.234375, ½·2800/8000 = 0.175
		{BestFit, mixed(), cpuOnly(4000), 59, -1},
		// 64·8/128² = 0.03125, 2800·250/8000² = 0.0109375, 1 − half their sum = 0.97890625
		{DotProduct, mixed(), share(8000, 250), 97, 3},
		// 64·32/128² = 0.125, 2800·2000/8000² = 0.0875, 1 − half their sum = 0.89375
		{DotProduct, mixed(), whole(32_000, 2), 89, -1},
		{DotProduct, mixed(), share(8000, 400), 97, 0},
		{GPUPacking, mixed(), share(1000, 250), 97, 3},                     // 300 free: 100 − 30/10
		{GPUPacking, mixed(), share(1000, 350), 95, 0},                     // 500 free: 100 − 50/10
		{GPUPacking, hostWithFree("T", 1000, 999, 0), share(1, 1), 91, 0},  // 100 − 99/10
		{GPUPacking, mixed(), share(1000, 600), 49, 1},                     // one idle GPU
		{GPUPacking, mixed(), whole(1000, 2), 48, -1},                      // two
		{GPUPacking, hostWithFree("T", 1, 1000, 1000), share(1, 1), 31, 0}, // 33 − 2
		{GPUPacking, hostWithFree("T", 1, slices.Repeat([]int{1000}, 20)...), whole(1, 1), 20, -1},
		{GPUPacking, hostWithFree("T", 1, append(slices.Repeat([]int{1000}, 20), 0)...), whole(1, 20), 33, -1},
		{GPUPacking, mixed(), cpuOnly(1), 0, -1},
		// 25·5200/8000 = 16.25
		{GPUClustering, withKinds(mixed(), 0), share(1, 250), 91, 3},
		{GPUClustering, withKinds(mixed(), 0, 2), share(1, 250), 66, 3},
		{GPUClustering, withKinds(mixed(), 2), share(1, 250), 16, 3},
		{GPUClustering, withKinds(mixed(), 2), whole(1, 2), 91, -1},
		{GPUClustering, withKinds(mixed(), 2), whole(1, 1), 16, -1},
		{GPUClustering, hostWithFree("T", 1, 1000, 1000, 1000, 1000), whole(1, 1), 37, -1}, // 25·4000/8000 = 12.5
		{GPUClustering, withKinds(mixed(), 0), cpuOnly(1), 0, -1},
		// Lost before, times the 4 tasks: 2·0 + 700 + 1700 = 2400.
		// GPU 0: 2·400 + 400 + 1400 = 2600, so 50 more of each: 48.7. GPU 1: 0 + 1400 + 1400 = 2800, 100 more: 47.5
		{FGD, two("T"), share(1000, 300), 48, 0},
		// The host's CPU ends below 8000: GPU 0: 800 + 1400 + 1400, 300 more: 42.6. GPU 1: 2800, 100 more: 47.5
		{FGD, two("T"), share(3000, 300), 47, 1},
		// Before: 0 + 1700 + 1700. GPU 0: 800 + 1400 + 1400, 50 more: 48.7. GPU 1: 0 + 1400 + 1400, 150 less: 53.7
		{FGD, two("X"), share(1000, 300), 53, 1},
		// 0 + 1850 + 1850 before, 0 + 1550 + 1550 on either GPU, 150 less: 53.7
		{FGD, hostWithFree("T", 10_000, 900, 950), share(1000, 300), 53, 0},
		{FGD, two("T"), whole(2000, 1), 56, -1}, // 0 + 700 + 700 = 1400, 250 less: 56.2
		{FGD, two("T"), cpuOnly(3000), 43, -1},  // 0 + 1700 + 1700 = 3400, 250 more: 43.8
		{FGD, two("T"), cpuOnly(2000), 50, -1},  // nothing lost, nothing gained
	}
}

func TestScores(t *testing.T) {
	for _, x := range examples() {
		t.Run(fmt.Sprintf("%s/%v/%+v", x.rule, x.host.free, x.task), func(t *testing.T) {
			p := cluster(t, x.rule, []Host{{Model: "T"}, {Model: "X"}}, fgdMix).policy
			if !x.host.fits(&x.task) {
				t.Fatal("the example's task does not fit")
			}
			if got := p.score(x.host, &x.task); got != x.want {
				t.Errorf("score: got %d, want %d", got, x.want)
			}
			if x.task.fractional() && x.rule != Random {
				if got := p.gpu(x.host, &x.task); got != x.gpu {
					t.Errorf("GPU: got %d, want %d", got, x.gpu)
				}
			}
		})
	}
}

// TestChoice checks which host each rule picks.
func TestChoice(t *testing.T) {
	hosts := []Host{{CPUMilli: 16_000, MemMiB: 100, GPUs: 2, Model: "T"}, {CPUMilli: 96_000, MemMiB: 100, GPUs: 8, Model: "X"}, {CPUMilli: 4000, MemMiB: 100}}
	for _, x := range []struct {
		rule  Rule
		tasks []Task
		want  []int // hosts
	}{
		{BestFit, []Task{share(1000, 500), whole(1000, 2), cpuOnly(3000), cpuOnly(3000)}, []int{0, 1, 2, 0}},
		{DotProduct, []Task{whole(4000, 1), whole(4000, 2)}, []int{0, 1}},
		{GPUPacking, []Task{share(1000, 500), share(1000, 500), whole(1000, 1), whole(1000, 2)}, []int{0, 0, 0, 1}},
		{GPUPacking, []Task{only(share(1000, 500), "X"), share(1000, 500), whole(1000, 1), whole(1000, 1)}, []int{1, 1, 1, 1}},
		{GPUClustering, []Task{only(whole(1000, 1), "X", "Y"), share(1000, 500), whole(1000, 1), share(1000, 500)}, []int{1, 0, 1, 0}},
		{GPUClustering, []Task{{CPUMilli: 5000, MemMiB: 101, GPUs: 1, Milli: 1000}, only(whole(1, 1), "Y"), whole(1, 9)}, []int{-1, -1, -1}},
	} {
		t.Run(fmt.Sprint(x.rule, len(x.tasks)), func(t *testing.T) {
			c := cluster(t, x.rule, hosts, x.tasks)
			for i, task := range x.tasks {
				got := -1
				if c.Place(task) {
					got = c.hosts[c.placed[len(c.placed)-1].host].inputIndex
				}
				if got != x.want[i] {
					t.Errorf("task %d, %+v: got host %d, want %d", i, task, got, x.want[i])
				}
			}
			if err := c.Check(); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestRandomIsUniform(t *testing.T) {
	hosts := []Host{{CPUMilli: 1e9, GPUs: 3, Model: "T"}, {CPUMilli: 1e9, GPUs: 3, Model: "T"}, {CPUMilli: 10, GPUs: 3, Model: "T"}}
	const runs = 3000
	var count [3][3]int
	c := cluster(t, Random, hosts, nil)
	for range runs {
		if !c.Place(share(1000, 1)) {
			t.Fatal("does not fit")
		}
		p := c.placed[len(c.placed)-1]
		count[c.hosts[p.host].inputIndex][p.gpus[0]]++
	}
	for h, gpus := range count {
		for g, n := range gpus {
			if want := runs / 6; h < 2 && (n < want*85/100 || n > want*115/100) || h == 2 && n > 0 {
				t.Errorf("host %d, GPU %d: drawn %d times of %d", h, g, n, runs)
			}
		}
	}
}

// Among identical hosts the first in the shuffled order wins, and that order depends on the seed.
func TestTies(t *testing.T) {
	first := map[int]bool{}
	for _, rule := range Rules() {
		for seed := range uint64(9) {
			c, err := New(rule, make([]Host, 9), nil, seeded(seed))
			if err != nil {
				t.Fatal(err)
			}
			if !c.Place(Task{}) {
				t.Fatal("does not fit")
			}
			at := c.placed[0].host
			if rule != Random && at != 0 {
				t.Errorf("%s: the tie went to host %d, want 0", rule, at)
			}
			first[c.hosts[at].inputIndex] = true
		}
	}
	if len(first) < 4 {
		t.Errorf("nine seeds put only hosts %v first", first)
	}
}

func TestTypicalTasks(t *testing.T) {
	a, b, c := share(1000, 500), whole(9000, 1), whole(8000, 2)
	bulky := a
	bulky.MemMiB = 77
	for _, x := range []struct {
		n    [3]int // of a, of b, of c
		want []Task
	}{
		{[3]int{19, 0, 1}, []Task{a}},
		{[3]int{18, 1, 1}, []Task{a, b}}, // of equally frequent ones the larger
		{[3]int{17, 1, 2}, []Task{a, c}},
		{[3]int{16, 2, 2}, []Task{a, b, c}},
	} {
		mix := slices.Concat(slices.Repeat([]Task{c}, x.n[2]), slices.Repeat([]Task{bulky}, x.n[0]-1), []Task{a}, slices.Repeat([]Task{b}, x.n[1]))
		var got []Task
		for _, k := range typical(mix) {
			k.MemMiB = 0
			got = append(got, k.Task)
		}
		if !reflect.DeepEqual(got, x.want) {
			t.Errorf("%v: got %+v, want %+v", x.n, got, x.want)
		}
	}
}

// TestPublished compares the final allocation with the published figures. FGD varies by only 0.1 points between
// seeds, so it gets a tighter tolerance than the other rules, which vary by up to 0.7.
func TestPublished(t *testing.T) {
	hosttest.Long(t) // it places some 10,000 tasks sixteen times
	policies := map[Rule]string{Random: "Random", BestFit: "BestFit", DotProduct: "DotProd", GPUPacking: "GpuPacking", GPUClustering: "GpuClustering", FGD: "FGD"}
	hosts, want := readHosts(t), published(t)
	compare := func(workload string, rule Rule, within float64) {
		tasks := readTasks(t, workload)
		const seeds = 2
		mean := 0.0
		for seed := range uint64(seeds) {
			mean += experiment(t, rule, hosts, tasks, 42+seed) / seeds
		}
		figure, ok := want[[2]string{workload, policies[rule]}]
		t.Logf("%s, %s: %.2f %% of the GPUs, published %.2f", workload, rule, mean, figure)
		if diff := math.Abs(mean - figure); !ok || diff > within {
			t.Errorf("%s, %s: %.2f %% of the GPUs, published %.2f: wanted within %.1f", workload, rule, mean, figure, within)
		}
	}
	for _, workload := range []string{"default", "gpuspec33", "multigpu50"} {
		compare(workload, FGD, 0.5)
	}
	for _, rule := range Rules() {
		if rule != FGD {
			compare("default", rule, 1)
		}
	}
}
