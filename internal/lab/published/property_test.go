package published

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// lostByDefinition is FGD's F as the paper has it: task by task, GPU by GPU.
func lostByDefinition(model string, cpu int64, free []int, tasks []typicalTask) (sum int64) {
	for _, k := range tasks {
		room, small, total := 0, 0, 0
		for _, f := range free {
			total += f
			if f >= k.Milli {
				room++
			} else {
				small += f
			}
		}
		models := len(k.Models) == 0 || slices.Contains(k.Models, model)
		if k.GPUs > 0 && k.CPUMilli <= cpu && room >= k.GPUs && models {
			sum += k.weight * int64(small)
		} else {
			sum += k.weight * int64(total)
		}
	}
	return sum
}

func TestLossTable(t *testing.T) {
	rng := seeded(3)
	for range 300 {
		mix := randomTasks(rng, 40)
		tasks := typical(mix)
		model := []string{"T", "X"}[rng.IntN(2)]
		l := newLossTable(model, tasks)
		free := make([]int, rng.IntN(9))
		for i := range free {
			free[i] = min(milliGPU, rng.IntN(1300))
		}
		cpu := int64(rng.IntN(9000))
		if got, want := l.row(cpu).loss(free), lostByDefinition(model, cpu, free, tasks); got != want {
			t.Fatalf("%v with CPU %d: got %d, want %d", free, cpu, got, want)
		}
	}
}

// randomTasks makes tasks that repeat, as those of a workload do, some of which no host can run.
func randomTasks(rng *rand.Rand, n int) (tasks []Task) {
	for range n {
		x := Task{CPUMilli: int64(rng.IntN(9)) * 1000, MemMiB: int64(rng.IntN(4)) * 100}
		switch rng.IntN(4) {
		case 0, 1:
			x.GPUs = 1
			x.Milli = 1 + rng.IntN(4)*333
		case 2:
			x.GPUs = 1 + rng.IntN(9)
			x.Milli = milliGPU
		}
		if rng.IntN(4) == 0 {
			x.Models = [][]string{{"T"}, {"X"}, {"T", "X"}, {"Y"}}[rng.IntN(4)]
		}
		tasks = append(tasks, x)
	}
	return tasks
}

// TestRandomPlacements checks every result of Place against a scan of all hosts.
func TestRandomPlacements(t *testing.T) {
	for _, rule := range Rules() {
		t.Run(string(rule), func(t *testing.T) {
			for seed := range uint64(6) {
				rng := seeded(seed)
				var hosts []Host
				for range 1 + rng.IntN(25) {
					hosts = append(hosts, Host{CPUMilli: int64(rng.IntN(60)) * 1000, MemMiB: int64(rng.IntN(20)) * 100, GPUs: rng.IntN(9), Model: []string{"T", "X"}[rng.IntN(2)]})
				}
				checkPlacements(t, rule, hosts, randomTasks(rng, 400), seed)
			}
		})
	}
}

func checkPlacements(t *testing.T, rule Rule, hosts []Host, tasks []Task, seed uint64) {
	t.Helper()
	c, err := New(rule, hosts, tasks, seeded(seed))
	if err != nil {
		t.Fatal(err)
	}
	for i, x := range tasks {
		free, milli := fmt.Sprint(c.hosts), c.Allocated()
		room := slices.ContainsFunc(c.hosts, func(h host) bool { return fitsByDefinition(h, x) })
		switch placed := c.Place(x); {
		case placed != room:
			t.Fatalf("seed %d, task %d, %+v: placed = %t, want %t", seed, i, x, placed, room)
		case !placed && (fmt.Sprint(c.hosts) != free || c.Allocated() != milli):
			t.Fatalf("seed %d, task %d: a failed placement changed the cluster", seed, i)
		case placed && c.Allocated() != milli+int64(x.GPUs*x.Milli):
			t.Fatalf("seed %d, task %d, %+v: allocated %d after %d", seed, i, x, c.Allocated(), milli)
		}
		if i%20 == 0 || i == len(tasks)-1 {
			if err := c.Check(); err != nil {
				t.Fatalf("seed %d, task %d: %v", seed, i, err)
			}
		}
	}
	again, err := New(rule, hosts, tasks, seeded(seed))
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range tasks {
		again.Place(x)
	}
	if !reflect.DeepEqual(c.placed, again.placed) {
		t.Fatalf("seed %d: placement is not deterministic", seed)
	}
}

func fitsByDefinition(h host, x Task) bool {
	if h.cpu < x.CPUMilli || h.mem < x.MemMiB || x.GPUs > len(h.free) {
		return false
	}
	if x.GPUs == 0 {
		return true
	}
	most := slices.Sorted(slices.Values(h.free))
	return most[len(most)-x.GPUs] >= x.Milli && (x.Models == nil || slices.Contains(x.Models, h.Model))
}

func TestCheckDetectsCorruption(t *testing.T) {
	for name, spoil := range map[string]func(c *Cluster){
		"free capacity of a GPU":  func(c *Cluster) { c.hosts[0].free[0]-- },
		"free capacity of a host": func(c *Cluster) { c.hosts[0].totalFree++ },
		"CPU":                     func(c *Cluster) { c.hosts[0].cpu-- },
		"memory":                  func(c *Cluster) { c.hosts[0].mem-- },
		"task kinds of a host":    func(c *Cluster) { c.hosts[0].kinds[2] = true },
		"allocated total":         func(c *Cluster) { c.allocatedMilli++ },
		"GPUs":                    func(c *Cluster) { c.placed[0].gpus = nil },
		"GPU index out of range":  func(c *Cluster) { c.placed[0].gpus = []int{9} },
		"duplicate placement":     func(c *Cluster) { c.placed = append(c.placed, c.placed[0]) },
		"wrong GPU model":         func(c *Cluster) { c.placed[0].task.Models = []string{"X"} },
		"a score": func(c *Cluster) {
			for _, k := range c.classes {
				k.score[0]++
			}
		},
	} {
		c := cluster(t, BestFit, []Host{{CPUMilli: 9000, MemMiB: 9, GPUs: 2, Model: "T"}}, nil)
		if !c.Place(share(1000, 600)) || c.Check() != nil {
			t.Fatal("the check fails before the corruption")
		}
		spoil(c)
		if c.Check() == nil {
			t.Errorf("%s: not noticed", name)
		}
	}
}

func TestBadInput(t *testing.T) {
	good := []Host{{CPUMilli: 1000, MemMiB: 1, GPUs: 2, Model: "T"}}
	for name, x := range map[string]struct {
		rule  Rule
		hosts []Host
		mix   []Task
		rng   *rand.Rand
		want  string
	}{
		"rule":     {"firstfit", good, nil, seeded(1), `rule "firstfit": expected one of ["random" "dot-product" "gpu-clustering" "gpu-packing" "best-fit" "fgd"]`},
		"no rng":   {FGD, good, nil, nil, "expected a seeded source of random numbers"},
		"host":     {FGD, append(good, Host{CPUMilli: -1}), nil, seeded(1), "host 1: expected CPU and memory of 0 or more"},
		"GPUs":     {FGD, []Host{{GPUs: math.MaxInt}}, nil, seeded(1), "0 to 1024 GPUs"},
		"task":     {FGD, good, []Task{{}, whole(-1, 1)}, seeded(1), "task 1 of the mix: expected CPU, memory and GPUs of 0 or more"},
		"no share": {Random, good, []Task{share(1, 0)}, seeded(1), "expected 1 to 1000 thousandths of one GPU, got 0"},
		"shares":   {Random, good, []Task{{GPUs: 2, Milli: 500}}, seeded(1), "expected 1000 thousandths of each of 2 GPUs, got 500"},
	} {
		if _, err := New(x.rule, x.hosts, x.mix, x.rng); err == nil || !strings.Contains(err.Error(), x.want) {
			t.Errorf("%s: got error %v, want %q", name, err, x.want)
		}
	}
	for _, rule := range Rules() {
		c := cluster(t, rule, good, nil)
		for _, x := range []Task{share(1, 0), share(1, 1001), share(-1, 5), {GPUs: -1}, {GPUs: 2, Milli: 7}, whole(0, math.MaxInt), {CPUMilli: math.MaxInt64}} {
			if c.Place(x) || c.Allocated() != 0 {
				t.Errorf("%s: placed %+v", rule, x)
			}
		}
		huge := cluster(t, rule, []Host{{CPUMilli: math.MaxInt64, MemMiB: math.MaxInt64, GPUs: 1, Model: "T"}}, []Task{whole(math.MaxInt64, 1)})
		if !huge.Place(whole(math.MaxInt64, 1)) || huge.Check() != nil {
			t.Errorf("%s: does not place a task as large as the host", rule)
		}
	}
}
