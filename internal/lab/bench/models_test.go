package bench

import (
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// The simulated Aegaeon must match the attainment that its published formulas give, and gpupool must do at least
// as well. The expected figures were derived before the simulator existed.
func TestActiveModels(t *testing.T) {
	hosttest.Long(t)
	o := ModelsOptions{Seed: 1}
	for k, want := range map[int]float64{6: 0.98, 7: 0.89, 8: 0.78} {
		x := o.alwaysActive(k)
		theirs := x.Baselines[keyAegaeon].Attainment
		limit := x.Baselines[keyBound].Attainment
		if math.Abs(theirs-want) > 0.02 {
			t.Errorf("%d active models: the published policy attains %.3f, expected about %.2f", k, theirs, want)
		}
		if x.Attainment < theirs || x.Attainment > limit {
			t.Errorf("%d active models: gpupool attains %.3f, the published policy %.3f, and the bound is %.3f", k, x.Attainment, theirs, limit)
		}
	}
}

// Sparsely used models need few GPUs, but never fewer than the bound.
func TestColdModels(t *testing.T) {
	hosttest.Long(t)
	o := ModelsOptions{Seed: 2, Models: 40}
	x := o.sparseTraffic(500 * time.Millisecond)
	if x.Saving < 0.8 || x.Attainment < attainmentGoal || x.GPUs < x.Baselines[keyBound].GPUs {
		t.Errorf("got %+v", x)
	}
	if again := o.sparseTraffic(500 * time.Millisecond); !reflect.DeepEqual(again, x) {
		t.Errorf("the same seed gave %+v and %+v", x.ModelsRun, again.ModelsRun)
	}
}

// Engines that cannot pause wake sooner if several fit on a GPU.
func TestCoResidentModelsNeedFewerGPUs(t *testing.T) {
	hosttest.Long(t)
	o := ModelsOptions{Seed: 2, Models: 40}
	x := o.noPause()
	if one := x.Baselines[keyOneAwake]; x.GPUs >= one.GPUs || x.Attainment < attainmentGoal {
		t.Errorf("%d GPUs attain %.3f, and %d with one model awake on each", x.GPUs, x.Attainment, one.GPUs)
	}
}

// TestOneServer: forty models meet their targets, with no baseline doing better and no memory overcommitted.
func TestOneServer(t *testing.T) {
	hosttest.Long(t)
	var all []ModelsScenario
	for _, only := range []string{"one-server-even", "one-server-market", "one-server-adapters", "one-server-slow"} { // The others take minutes.
		r, err := Models(t.Context(), ModelsOptions{Only: only, Seeds: 1})
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, r.Scenarios...)
	}
	for _, x := range all {
		most := x.Baselines[keyLRU].GPUsForGoodput
		if c := x.ClientLatency; c.Good < serving.GoodputGoal || c.Failed > 0 || x.TargetGPUsForGoodput > 0 && x.GPUsForGoodput > x.TargetGPUsForGoodput || x.GPUsForGoodput > most {
			t.Errorf("%s: %d GPUs give %+v; the target is %d, and LRU needs %d", x.Name, x.GPUsForGoodput, c, x.TargetGPUsForGoodput, x.Baselines[keyLRU].GPUsForGoodput)
		}
		if x.Attainment < attainmentGoal || x.TargetGPUs > 0 && x.GPUs > x.TargetGPUs {
			t.Errorf("%s: %d GPUs attain %.3f, and the target is %d", x.Name, x.GPUs, x.Attainment, x.TargetGPUs)
		}
		for name, b := range x.Baselines {
			if name != keyBound && b.GPUs < x.GPUs {
				t.Errorf("%s: %s needs %d GPUs and gpupool %d", x.Name, name, b.GPUs, x.GPUs)
			}
		}
	}
}

func TestModelsOnlyUnknown(t *testing.T) {
	if _, err := Models(t.Context(), ModelsOptions{Only: "one-sever"}); err == nil || !strings.Contains(err.Error(), "one-server-even") {
		t.Errorf("got %v, expected the list of scenarios", err)
	}
}

// TestTeams: each deployment meets its target, and starves no kind of model.
func TestTeams(t *testing.T) {
	o := ModelsOptions{Only: "team-r", Seeds: 2}
	if !testing.Short() {
		o = ModelsOptions{Only: "team", Seeds: 1}
		hosttest.Long(t)
	}
	r, err := Models(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	rows := 0
	for _, x := range r.Scenarios {
		rows += 1 + len(x.Baselines)
		if x.Good < x.TargetGoodput || slices.ContainsFunc(x.Seeds, func(s ModelsSeed) bool { return s.Good < x.Good }) {
			t.Errorf("%s: %.3f of the requests are good, and the target is %.2f; seeds: %v", x.Name, x.Good, x.TargetGoodput, x.Seeds)
		}
		for kind, good := range x.GoodByKind {
			if good < 0.85 && x.TargetGoodput > 0 {
				t.Errorf("%s: only %.3f of the requests to %s are good", x.Name, good, kind)
			}
		}
	}
	if sections := r.Page(false).Sections; len(sections) != 1 || len(sections[0].Rows) != rows {
		t.Errorf("want one table with a row for each scenario and baseline, got %+v", sections)
	}
}

// TestOffices checks that the disk helps those that have no target. The scoreboard in package serving has the others.
func TestOffices(t *testing.T) {
	hosttest.Long(t)
	for _, x := range serving.Scenarios() {
		if !strings.HasPrefix(x.Name, "office") || strings.Contains(x.Name, "-fast-") || x.Target > 0 {
			continue
		}
		traffic, costs, err := x.Generate(1)
		if err != nil {
			t.Fatal(err)
		}
		x.Target = serving.WithoutDisk(traffic, x.GPUs, costs, modelsObjectives).ClientSLO.Good
		if x.Name == "office-even-480" { // Under steady load the disk cannot help, and seeds differ by more than this.
			x.Target -= 0.01
		}
		if s := serving.Gpupool(traffic, x.GPUs, costs, modelsObjectives); s.GoodFromStart < x.Target || s.Failed+s.Overcommits > 0 {
			t.Errorf("%s: %.3f are good, want %.3f; %d failed; out of memory %d times", x.Name, s.GoodFromStart, x.Target, s.Failed, s.Overcommits)
		}
	}
}

func TestAutoscaledRowsHaveFairBaselines(t *testing.T) {
	r, err := Models(t.Context(), ModelsOptions{Only: "daily-office-all-fit-slow-nodes", Seeds: 2})
	if err != nil {
		t.Fatal(err)
	}
	x := r.Scenarios[0]
	for _, key := range []string{keyDedicated, keyStaticPacking, keyPerModelAutoscaler, keySplitByHand} {
		if b := x.Baselines[key]; b.ModelsGoodput == nil || b.MeanGPUsHeld == 0 || b.Good == 0 || b.WorstKindGood > b.Good || len(b.Seeds) != 2 {
			t.Errorf("%s: %+v", key, b)
		}
	}
	if float64(x.GPUsStatic) != x.Baselines[keyDedicated].MeanGPUsHeld || x.StartsPerHour == 0 || x.MeanNodesHeld == 0 {
		t.Errorf("%+v", x.ModelsRun)
	}
	x.MeanGPUsHeld, x.Failed = 100, 1
	if got := strings.Join(x.losses(), " "); !strings.Contains(got, "holds more GPUs than gpu_for_each") || !strings.Contains(got, "fails more requests than") {
		t.Errorf("its losses: %q", got)
	}
}
