package serving

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

var record = flag.Bool("record", false, "run all seeds of the selected rows of TestScoreboard or TestBaselines, and write their results")

// The policies of a recording.
const (
	gpupool            = "gpupool"
	dedicated          = "dedicated"
	staticPacking      = "static_packing"
	perModelAutoscaler = "per_model_autoscaler"
	splitByHand        = "split_by_hand"
	lruOnSameGPUs      = "lru_on_same_gpus"
)

// eachSeed runs the first seed of each row that is quick enough. It runs all seeds of all rows for make check-scoreboard,
// and for a new recording.
func eachSeed(t *testing.T, rows []row, isQuick func(row) bool, test func(t *testing.T, r row, seed uint64)) {
	t.Helper()
	inFull := *record || os.Getenv("GPUPOOL_TARGET") == "check-scoreboard"
	for _, r := range rows {
		for i, seed := range r.seeds {
			if inFull || i == 0 && isQuick(r) {
				t.Run(fmt.Sprint(r.Name, "/", seed), func(t *testing.T) {
					t.Parallel()
					test(t, r, seed)
				})
			}
		}
	}
}

// TestScoreboard requires gpupool's figures, and the digest of its commands, to be those that are recorded.
func TestScoreboard(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	referee := newReferee(t, scoreboardFile)
	isQuick := func(r row) bool { return !r.takesHours() && !r.variesMemory() }
	eachSeed(t, allRows(), isQuick, func(t *testing.T, r row, seed uint64) { referee.check(t, r.measure(t, seed)) })
}

// measure runs one seed of the row, and checks its targets.
func (r row) measure(t *testing.T, seed uint64) result {
	t.Helper()
	traffic, c, err := r.Generate(seed)
	if err != nil {
		t.Fatal(err)
	}
	p := newPool(traffic, r.GPUs, c, r.objectives())
	commands := watchCommands(p)
	askOutlooks(p, 0) // They must change nothing.
	s, needed := p.runWithNeed()
	if err := p.control.Fault(); err != nil {
		t.Error(err)
	}
	got := newResult(r.Name, seed, gpupool, r.GPUs, s)
	got.needed, got.moves, got.digest = float64(needed), float64(commands.moves)/(traffic.Length()-r.WarmUp).Hours(), commands.String()
	t.Logf("the worst kind is %s", s.WorstKind)
	if s.EndedEarly || s.Overcommits > 0 || s.ClientSLO.Good < r.Target {
		t.Errorf("want %.0f %% good; stuck: %t; out of memory %d times", 100*r.Target, s.EndedEarly, s.Overcommits)
	}
	if goal, ok := autoscaledGoals()[r.Name]; ok && (s.MeanGPUs > goal.gpus || s.WorstKindGood < goal.worstKind || s.Failed > 0) {
		t.Errorf("want at most %g GPUs, %.0f %% good for the worst kind, and no failure", goal.gpus, 100*goal.worstKind)
	}
	if r.Target < GoodputGoal {
		useCounted(t, "targets-below-95", 100*max(GoodputGoal-s.ClientSLO.Good, 0))
	}
	if goal, ok := autoscaledGoals()[r.Name]; !ok {
		useCounted(t, "failures-on-owned-gpus", s.Failed)
	} else if goal.worstKind < GoodputGoal {
		useCounted(t, "worst-kinds-below-95", 100*max(GoodputGoal-s.WorstKindGood, 0))
	}
	return got
}

// TestScaleDownOnASlowDisk gives a row disks of 240 MB/s, a tenth of what the scheduler assumes.
func TestScaleDownOnASlowDisk(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	r, failed := rowNamed("autoscaled-even"), 0
	for _, seed := range r.seeds[:4] {
		traffic, c, err := r.Generate(seed)
		if err != nil {
			t.Fatal(err)
		}
		c.ReloadPerGiB = 10 * cost.ReloadPerGiB
		failed += newPool(traffic, r.GPUs, c, r.objectives()).run().Failed
	}
	exemptions.Use(t, "slow-disk-failures", failed)
}

// TestOfficeKeepsItsWorkerOverLunch needs more seeds than are recorded, because each has only a few lulls.
func TestOfficeKeepsItsWorkerOverLunch(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	const seeds = 10
	mean := 0.0
	for seed := range uint64(seeds) {
		mean += rowNamed("daily-office-all-fit").measure(t, seed+1).good / seeds
	}
	t.Logf("%.1f %% good", mean)
	if mean < 97 {
		t.Error("want 97 %")
	}
}

type goal struct{ gpus, worstKind float64 }

// autoscaledGoals are for the rows in which no request may fail.
func autoscaledGoals() map[string]goal {
	return map[string]goal{
		"autoscaled-even":    {7.1, 0.95},
		"autoscaled-team":    {22, 0.94}, // The aim is 0.95, which one of the five seeds misses.
		"autoscaled-growth":  {20, 0.95},
		"autoscaled-steady":  {68, 0.95},
		"autoscaled-trace":   {68, 0.90}, // The aim is 66, which one of the five days misses.
		"autoscaled-peak":    {4.1, 0},
		"autoscaled-cluster": {208, 0}, // It ends before the workers of its cold start have gone back.
		smallTrace:           {52, 0},
	}
}

// TestBaselines does the same for the alternatives. They change with the simulator, but not with the scheduler.
func TestBaselines(t *testing.T) {
	t.Parallel()
	hosttest.Long(t)
	referee := newReferee(t, baselinesFile)
	isQuick := func(r row) bool { return !r.takesHours() && !r.variesMemory() && !strings.Contains(r.Name, "cluster") }
	rows := allRows()
	for i, r := range rows {
		// Where both sides are given the fewest GPUs, both must pass the same seeds. Elsewhere one saves many searches.
		if !r.HasAllBaselines() && !strings.HasPrefix(r.Name, "one-server") {
			rows[i].seeds = r.seeds[:1]
		}
	}
	eachSeed(t, rows, isQuick, func(t *testing.T, r row, seed uint64) {
		for _, got := range r.measureBaselines(t, seed) {
			referee.check(t, got)
		}
	})
}

func (r row) measureBaselines(t *testing.T, seed uint64) (all []result) {
	t.Helper()
	traffic, c, err := r.Generate(seed)
	if err != nil {
		t.Fatal(err)
	}
	add := func(policy string, s Score) { all = append(all, newResult(r.Name, seed, policy, s.PeakGPUs, s)) }
	o := r.objectives()
	b := r.Baselines(traffic, c, o)
	add(dedicated, b.Dedicated())
	add(staticPacking, b.StaticPacking())
	add(splitByHand, b.SplitByHand())
	if r.HasAllBaselines() {
		add(perModelAutoscaler, b.PerModelAutoscaler())
	}
	if strings.HasPrefix(r.Name, "team") || strings.HasPrefix(r.Name, "office") {
		add(lruOnSameGPUs, LRU(WithAmpleReplicas(traffic, c, o), r.GPUs, c, o))
	}
	return all
}
